//! Lists this host's TCP connections. The `procfs` crate omits their retransmission counts.

use std::io;
use std::net::{IpAddr, SocketAddr};

/// The delay starts at 0.2 s or more and doubles, so this many take at least 25 s.
const MAX_ATTEMPTS: u32 = 7;
/// `ESTABLISHED` and `FIN_WAIT1`: the client may still wait for the server.
const OPEN_STATES: [&str; 2] = ["01", "04"];
/// The timer that probes a client whose receive buffer is full.
const WINDOW_PROBE: &str = "04:";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Connection {
    pub server: SocketAddr,
    pub client: SocketAddr,
    /// The client's host does not answer. That of a client that merely does not read still does.
    pub is_unanswered: bool,
}

pub(super) async fn list() -> io::Result<Vec<Connection>> {
    let read = || {
        let mut text = std::fs::read_to_string("/proc/self/net/tcp")?;
        // The file is missing if IPv6 is disabled.
        text.extend(cluster_host::files::if_exists(std::fs::read_to_string(
            "/proc/self/net/tcp6",
        ))?);
        Ok(text.lines().filter_map(parse).collect())
    };
    tokio::task::spawn_blocking(read).await?
}

fn parse(line: &str) -> Option<Connection> {
    let [
        _,
        server,
        client,
        state,
        _,
        timer,
        retransmissions,
        _,
        probes,
        ..,
    ] = Vec::from_iter(line.split_whitespace())[..]
    else {
        return None;
    };
    let attempts = match timer.starts_with(WINDOW_PROBE) {
        true => probes.parse(),
        false => u32::from_str_radix(retransmissions, 16),
    };
    OPEN_STATES.contains(&state).then_some(Connection {
        server: address(server)?,
        client: address(client)?,
        is_unanswered: attempts.ok()? >= MAX_ATTEMPTS,
    })
}

/// The kernel prints an address as 32-bit words in the host's byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut bytes = hex::decode(ip).ok()?;
    if cfg!(target_endian = "little") {
        bytes.chunks_mut(4).for_each(<[u8]>::reverse);
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => IpAddr::from(v4),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(
        ip.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unanswered_data_marks_a_client_as_lost() {
        for (counters, expected) in [
            ("01:00000020 00000006 106 0", false),
            ("01:00000020 0000000A 106 0", true),
            ("04:00002000 00000000 106 1", false),
            ("04:00002000 00000000 106 7", true),
            ("02:00000100 00000000 106 8", false),
        ] {
            let line = format!(
                "3: 0100000A:1538 000000FD000000000000000002000000:C000 01 0:0 {counters} 77"
            );
            let found = parse(&line).expect("a connection");
            assert_eq!(
                format!("{} {}", found.server, found.client),
                "10.0.0.1:5432 [fd00::2]:49152"
            );
            assert_eq!(found.is_unanswered, expected, "{counters}");
        }
    }
}
