//! The cryptography of every TLS connection.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// The provider for a rustls configuration.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring())
}

/// Selects the provider for libraries that build their own configuration.
pub fn install_provider() {
    // An error means that it is already installed.
    let _ = ring().install_default();
}

#[expect(
    deprecated,
    reason = "post-quantum key exchange needs aws-lc, which deny.toml excludes"
)]
fn ring() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
