//! `take`: the worker process of one backup, which talks to clusterd on standard input and output.

use std::io::{self, Write as _};
use std::process::{self, ExitCode};

use anyhow::{Context, Result};
use cluster_backup::take::messages::WorkerEvent;
use cluster_backup::take::{self, Server};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::de::DeserializeOwned;

pub fn run() -> Result<ExitCode> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let request = receive()?;
    let (sender, events) = tokio::sync::mpsc::unbounded_channel();
    std::thread::spawn(move || {
        while let Ok(event) = receive() {
            let _ = sender.send(event);
        }
        process::exit(1)
    });
    crate::run(async {
        let result = take::run(&request, Server { events, send }).await;
        let code = i32::from(result.is_err());
        send(WorkerEvent::Ended(result.map(Box::new)));
        process::exit(code)
    })
}

fn receive<T: DeserializeOwned>() -> Result<T> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    serde_json::from_str(&line).context("invalid request; restart clusterd if it has been upgraded")
}

fn send(event: WorkerEvent) {
    let mut out = io::stdout().lock();
    if serde_json::to_writer(&mut out, &event).is_err() || writeln!(out).is_err() {
        process::exit(1);
    }
}
