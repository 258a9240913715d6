//! Network addresses of members: IPv4, IPv6 or a host name, with a port.
