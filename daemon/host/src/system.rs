//! The host's name and kernel.

/// The name of this host.
pub fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

/// The first label of the host's name in lower case, which is a member's default name.
pub fn short_host_name() -> String {
    let name = host_name().to_ascii_lowercase();
    name.split('.').next().unwrap_or_default().to_owned()
}

/// Whether this kernel's `syncfs` reports failed writes, as 5.8 and later do. Source: PostgreSQL's
/// manual on `recovery_init_sync_method`.
pub fn syncfs_reports_errors() -> bool {
    kernel_version(&rustix::system::uname().release().to_string_lossy()) >= Some((5, 8))
}

fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    let mut next = || numbers.next()?.parse().ok();
    next().zip(next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_releases_are_parsed() {
        assert_eq!(kernel_version("5.8.0-rc1"), Some((5, 8)));
        assert_eq!(kernel_version("4.18.0-553.el8"), Some((4, 18)));
        assert_eq!(kernel_version("10.0"), Some((10, 0)));
        assert_eq!(kernel_version("unknown"), None);
    }
}
