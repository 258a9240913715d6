//! Reads WAL files without a running server.
