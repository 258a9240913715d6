//! The demo's directory, addresses, secrets and configuration files.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clusterd_guard::privileges::Account;
use nix::unistd::Uid;
use tempfile::TempDir;

use super::programs::Programs;

/// The members' names.
pub const MEMBERS: [&str; 3] = ["db1", "db2", "db3"];

/// The database and the role of clients. The superuser has no password, so it cannot use TCP.
pub const APP: &str = "app";

/// With a longer parent directory, PostgreSQL's socket path would exceed its limit.
const MAX_PARENT_LENGTH: usize = 50;

/// Where the members listen. Each has its own address, and all use the same ports.
#[derive(Clone, Copy)]
pub struct Addresses {
    subnet: u8,
    pub postgres_port: u16,
    pub http_port: u16,
    grpc_port: u16,
}

impl Addresses {
    /// Chooses at random, so that two demos do not compete for the ports of a stopped member. The
    /// ports are below the range that the kernel assigns to outgoing connections.
    fn choose() -> Result<Self> {
        let mut attempts = 0;
        loop {
            let port: u16 = rand::random_range(20_000..32_000);
            let addresses = Self {
                subnet: rand::random_range(2..255),
                postgres_port: port,
                http_port: port + 1,
                grpc_port: port + 2,
            };
            attempts += 1;
            match addresses.check_free() {
                Ok(()) => return Ok(addresses),
                Err(_) if attempts < 20 => {}
                Err(error) => return Err(error).context("could not listen on a loopback address"),
            }
        }
    }

    fn check_free(self) -> std::io::Result<()> {
        for member in 0..MEMBERS.len() {
            for port in [self.postgres_port, self.http_port, self.grpc_port] {
                TcpListener::bind((self.host(member), port))?;
            }
        }
        Ok(())
    }

    pub fn host(self, member: usize) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, self.subnet, [1, 2, 3][member])
    }

    /// The members' gRPC addresses.
    pub fn endpoints(self) -> Vec<String> {
        let endpoint = |member| format!("{}:{}", self.host(member), self.grpc_port);
        (0..MEMBERS.len()).map(endpoint).collect()
    }
}

/// The demo's files, which are removed when this is dropped.
pub struct Layout {
    directory: TempDir,
    pub addresses: Addresses,
    pub app_password: String,
    pub admin_token: String,
}

impl Layout {
    /// Creates an empty directory that only this user and PostgreSQL's can enter.
    pub fn create(account: &Account) -> Result<Self> {
        let parent = Some(std::env::temp_dir()).filter(|path| is_usable_parent(path));
        let parent = parent.unwrap_or_else(|| PathBuf::from("/tmp"));
        let directory = tempfile::Builder::new()
            .prefix("matriarch-demo-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&parent)
            .context("could not create the demo's directory (set TMPDIR to use another place)")?;
        share(directory.path(), account, 0o750)?;
        Ok(Self {
            directory,
            addresses: Addresses::choose()?,
            app_password: secret(),
            admin_token: secret(),
        })
    }

    pub fn root(&self) -> &Path {
        self.directory.path()
    }

    pub fn config(&self, member: usize) -> PathBuf {
        self.root().join(format!("{}.toml", MEMBERS[member]))
    }

    pub fn log(&self, member: usize) -> PathBuf {
        self.root().join(format!("{}.log", MEMBERS[member]))
    }

    pub fn data_dir(&self, member: usize) -> PathBuf {
        self.root().join(MEMBERS[member]).join("data")
    }

    pub fn password_file(&self) -> PathBuf {
        self.root().join("pgpass")
    }

    pub fn repository(&self) -> PathBuf {
        self.root().join("repository")
    }

    /// The parent of restored copies.
    pub fn copies(&self) -> PathBuf {
        self.root().join("copies")
    }

    /// Writes the configuration of the members, and of the commands that the demo prints.
    pub fn write(&self, programs: &Programs, preset: &str) -> Result<()> {
        let account = &programs.account;
        let secrets = [secret(), secret(), secret()];
        for (member, name) in MEMBERS.iter().enumerate() {
            create_directory(&self.root().join(name), account)?;
            let config = self.member_config(member, programs, preset, &secrets);
            write_private(&self.config(member), &config)?;
            share(&self.config(member), account, 0o640)?;
        }
        if programs.backup.is_some() {
            create_directory(&self.repository(), account)?;
            create_directory(&self.copies(), account)?;
        }
        let login = format!("*:*:*:{APP}:{}\n", self.app_password);
        write_private(&self.password_file(), &login)?;
        let token_file = self.root().join("admin-token");
        write_private(&token_file, &self.admin_token)?;
        // With this directory as HOME, clusterctl does not read /etc/clusterd.
        let client = self.root().join(".config");
        fs::create_dir(&client).context("could not create clusterctl's directory")?;
        let endpoints = toml::Value::from(self.addresses.endpoints());
        let token_file = toml_path(&token_file);
        let config = format!("endpoints = {endpoints}\ntoken_file = {token_file}\n");
        write_private(&client.join("clusterctl.toml"), &config)
    }

    fn member_config(
        &self,
        member: usize,
        programs: &Programs,
        preset: &str,
        secrets: &[String; 3],
    ) -> String {
        let [cluster_secret, replication_password, rewind_password] = secrets;
        let (admin_token, app_password) = (&self.admin_token, &self.app_password);
        let (name, host) = (MEMBERS[member], self.addresses.host(member));
        let Addresses {
            postgres_port,
            http_port,
            grpc_port,
            ..
        } = self.addresses;
        let state_dir = toml_path(&self.root().join(name).join("state"));
        let data_dir = toml_path(&self.data_dir(member));
        let (bin_dir, guard) = (toml_path(&programs.bin_dir), toml_path(&programs.guard));
        let os_user = toml::Value::from(programs.account.name.as_str());
        let mut text = format!(
            r#"cluster = "demo"
name = "{name}"
state_dir = {state_dir}
preset = "{preset}"

[listen]
grpc = "{host}:{grpc_port}"
http = "{host}:{http_port}"

[security]
cluster_secret = "{cluster_secret}"
admin_token = "{admin_token}"
# All traffic stays on this host.
builtin_tls = false

[postgres]
bin_dir = {bin_dir}
data_dir = {data_dir}
listen = ["{host}"]
port = {postgres_port}
os_user = {os_user}
replication_password = "{replication_password}"
rewind_password = "{rewind_password}"
app_database = "{APP}"
app_user = "{APP}"
app_password = "{app_password}"
hba = ["host all {APP} 127.0.0.0/8 scram-sha-256"]

[postgres.parameters]
# A killed server then leaves nothing in /dev/shm.
dynamic_shared_memory_type = "mmap"

[guard]
binary = {guard}
cgroup = "none"
realtime_priority = 0
"#
        );
        if let Some(backup) = &programs.backup {
            let (repository, binary) = (toml_path(&self.repository()), toml_path(backup));
            text += &format!("\n[backup]\nrepository = {repository}\nbinary = {binary}\n");
        }
        for (name, peer) in MEMBERS.iter().zip(self.addresses.endpoints()) {
            text += &format!(
                "\n[[members]]\nname = \"{name}\"\nkind = \"database\"\npeer = \"{peer}\"\n"
            );
        }
        text
    }
}

/// Whether `path` is short, needs no quoting, and can be entered by PostgreSQL's user.
fn is_usable_parent(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    let is_open = |path: &Path| {
        fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o001 != 0)
    };
    path.is_absolute()
        && text.len() <= MAX_PARENT_LENGTH
        && text.chars().all(is_plain)
        && (!Uid::effective().is_root() || path.ancestors().all(is_open))
}

fn secret() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

fn toml_path(path: &Path) -> toml::Value {
    toml::Value::from(path.display().to_string())
}

fn write_private(path: &Path, text: &str) -> Result<()> {
    let mut options = File::options();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .with_context(|| format!("could not write {}", path.display()))
}

/// Creates a directory that belongs to PostgreSQL's user.
fn create_directory(path: &Path, account: &Account) -> Result<()> {
    fs::create_dir(path)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o700)))
        .and_then(|()| chown(path, Some(account.uid.as_raw()), None))
        .with_context(|| format!("could not create {}", path.display()))
}

/// Lets PostgreSQL's user read what root has created, but not change it.
pub fn share(path: &Path, account: &Account, mode: u32) -> Result<()> {
    if !Uid::effective().is_root() {
        return Ok(());
    }
    chown(path, None, Some(account.gid.as_raw()))
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .with_context(|| {
            format!(
                "could not give {} access to {}",
                account.name,
                path.display()
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsuitable_temporary_directories_are_not_used() {
        assert!(is_usable_parent(Path::new("/tmp")));
        let long = format!("/tmp/{}", "a".repeat(MAX_PARENT_LENGTH));
        for path in ["", "tmp", "/tmp/it's mine", long.as_str()] {
            assert!(!is_usable_parent(Path::new(path)), "{path}");
        }
    }
}
