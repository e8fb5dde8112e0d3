//! A loopback address that leads to a pool, counts the bytes, and can fail as a network does.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use ballast_rpc::Endpoint;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixStream};

/// Values for [`Relay::set_limit`].
pub const OPEN: usize = usize::MAX;
pub const WRONG_MTU: usize = 4000;
pub const BLACK_HOLE: usize = 0;

pub struct Relay {
    pub address: SocketAddr,
    pool: Mutex<Endpoint>,
    limit: AtomicUsize,
    bytes: AtomicUsize,
}

impl Relay {
    pub async fn start(pool: &Endpoint) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Arc::new(Self {
            address: listener.local_addr().unwrap(),
            pool: Mutex::new(pool.clone()),
            limit: AtomicUsize::new(OPEN),
            bytes: AtomicUsize::new(0),
        });
        let accepting = relay.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(accepting.clone().serve(client));
            }
        });
        relay
    }

    /// A connection that sends more bytes at once stays open, and delivers nothing more.
    pub fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes, Ordering::Relaxed);
    }

    /// Leads new connections to another pool.
    pub fn redirect(&self, pool: &Endpoint) {
        self.pool.lock().unwrap().clone_from(pool);
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    async fn serve(self: Arc<Self>, client: TcpStream) -> io::Result<()> {
        let pool = self.pool.lock().unwrap().clone();
        let Endpoint::Unix(path) = pool else { panic!("pools listen on Unix sockets") };
        client.set_nodelay(true)?;
        let (from_client, to_client) = client.into_split();
        let (from_pool, to_pool) = UnixStream::connect(path).await?.into_split();
        tokio::select! {
            result = self.forward(from_client, to_pool) => result,
            result = self.forward(from_pool, to_client) => result,
        }
    }

    async fn forward(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let len = from.read(&mut buffer).await?;
            if len == 0 {
                return Ok(());
            }
            if len > self.limit.load(Ordering::Relaxed) {
                return tokio::io::copy(&mut from, &mut tokio::io::sink()).await.map(drop);
            }
            self.bytes.fetch_add(len, Ordering::Relaxed);
            to.write_all(&buffer[..len]).await?;
        }
    }
}
