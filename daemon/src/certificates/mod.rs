//! The built-in certificate authority, and the task that keeps this member's certificate current.

mod authority;
mod installer;
mod saved;

pub use authority::{Error, Issued, Signer, create_authority};
pub use installer::CertificateInstaller;
pub use saved::load_saved;
