//! Whatever bytes the console's rows contain, reading them succeeds.

use std::io;

use cluster_core::base::address::Address;
use proptest::collection::vec;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::console::{Console, Error};
use crate::mutation;
use crate::pools::Overflow;

const COLUMNS: [&str; 12] = [
    "database",
    "name",
    "state",
    "pool_mode",
    "cl_active",
    "sv_idle",
    "close_needed",
    "link",
    "ptr",
    "remote_pid",
    "host",
    "port",
];

fn message(tag: u8, body: &[u8]) -> Vec<u8> {
    [&[tag][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// Answers every query of one session with the same rows.
async fn serve(listener: TcpListener, cells: Vec<Vec<u8>>) -> io::Result<()> {
    let count = (COLUMNS.len() as u16).to_be_bytes();
    let fields = COLUMNS.map(|name| [name.as_bytes(), &[0; 19]].concat());
    let mut rows = message(b'T', &[&count[..], &fields.concat()].concat());
    for row in cells.chunks(COLUMNS.len()) {
        let values = row
            .iter()
            .flat_map(|cell| [&(cell.len() as u32).to_be_bytes()[..], cell].concat());
        rows.extend(message(
            b'D',
            &Vec::from_iter(count.into_iter().chain(values)),
        ));
    }
    rows.extend(message(b'C', b"SHOW\0"));
    let (mut socket, _) = listener.accept().await?;
    let mut reply = &message(b'R', &[0; 4]);
    loop {
        let length = socket.read_u32().await? as usize;
        socket.read_exact(&mut vec![0; length - 4]).await?;
        socket
            .write_all(&[&reply[..], &message(b'Z', b"I")].concat())
            .await?;
        socket.read_u8().await?;
        reply = &rows;
    }
}

#[test]
fn console_rows_may_contain_any_bytes() {
    let samples = [
        &b"b\xfccher"[..],
        b"active",
        b"session",
        b"1",
        b"4294967295",
    ]
    .map(<[u8]>::to_vec);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    mutation::check(
        200,
        vec(mutation::bytes(samples.into()), COLUMNS.len() * 3),
        |cells| {
            let read = runtime.block_on(async {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let address: Address = listener.local_addr().unwrap().to_string().parse().unwrap();
                tokio::spawn(serve(listener, cells));
                let session = Console::over_tcp(&address, "admin", None).connect().await?;
                session.logins().await?;
                session.backends().await?;
                session.kill_stranded_clients().await?;
                session.pool_mode().await?;
                Overflow::default().refuse(&session).await?;
                session.usage().await?;
                session.reopen_databases().await?;
                session.kill_clients(&[]).await?;
                Ok::<_, Error>(session.is_paused().await? || session.points_to(&address).await?)
            });
            assert!(!read.unwrap());
        },
    );
}
