//! The Raft RPC methods.

use openraft::network::RPCTypes;

use super::append_stream;

/// A Raft RPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Entries or a heartbeat, sent over the append stream.
    AppendStream,
    /// A vote request.
    Vote,
    /// A snapshot chunk.
    InstallSnapshot,
}

impl Method {
    /// The method name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Method::AppendStream => append_stream::METHOD,
            Method::Vote => "Vote",
            Method::InstallSnapshot => "InstallSnapshot",
        }
    }

    pub(super) fn kind(self) -> RPCTypes {
        match self {
            Method::AppendStream => RPCTypes::AppendEntries,
            Method::Vote => RPCTypes::Vote,
            Method::InstallSnapshot => RPCTypes::InstallSnapshot,
        }
    }
}
