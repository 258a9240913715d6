//! Tests of the daemon's APIs, Raft group and stores, without PostgreSQL.

mod edges;
mod events;
mod grpc;
mod guard_client;
mod http;
mod images;
mod member_record;
mod permissions;
mod planned;
mod raft_group;
mod raft_store;
mod webhooks;
