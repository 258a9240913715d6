//! The built-in certificate authority, and the tasks that renew and verify this member's certificates.

mod authority;
pub mod checks;
pub mod expiry;
mod installer;
mod saved;
pub mod site_link;

pub use authority::{Error, Issued, Signer, create_authority};
pub use installer::CertificateInstaller;
pub use saved::load_saved;
