//! The server log: its location, rotation and last error.
