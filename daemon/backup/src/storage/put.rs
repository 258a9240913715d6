//! The result type that every kind of store shares.

/// The outcome of a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Put {
    /// The object was created.
    Stored,
    /// An object with this name already existed, and was left unchanged.
    AlreadyExists,
}
