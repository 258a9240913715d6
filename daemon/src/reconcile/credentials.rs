//! Checks the logins between members and rotates their passwords.
