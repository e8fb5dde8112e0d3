use std::sync::atomic::{AtomicU32, Ordering};

use ballast_test_support::Rng;
use futures_util::FutureExt as _;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::opening::{Opening, Stage};
use super::*;

const HANDSHAKE: Duration = Duration::from_secs(10);

impl Listen for mpsc::UnboundedReceiver<u32> {
    type Socket = u32;

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<u32>> {
        self.poll_recv(cx).map(|socket| Ok(socket.unwrap()))
    }
}

struct Port {
    clients: mpsc::UnboundedSender<u32>,
    acceptor: Acceptor<mpsc::UnboundedReceiver<u32>>,
}

impl Port {
    fn new(connections: usize) -> Self {
        let (clients, listener) = mpsc::unbounded_channel();
        Self { clients, acceptor: Acceptor::new(listener, Limits::new("test", connections, HANDSHAKE)) }
    }

    async fn connect(&mut self) -> Option<Slot> {
        self.clients.send(0).unwrap();
        timeout(Duration::from_secs(1), self.acceptor.accept()).await.ok().map(|(_, slot)| slot)
    }
}

fn hold(mut slot: Slot) -> JoinHandle<Expired> {
    tokio::spawn(async move { slot.expired().await })
}

#[tokio::test(start_paused = true)]
async fn only_a_connection_in_its_handshake_has_a_deadline() {
    let mut port = Port::new(3);
    let (silent, mut anonymous) = (port.connect().await.unwrap(), port.connect().await.unwrap());
    anonymous.set_anonymous();
    let (began, (_client, socket)) = (Instant::now(), tokio::io::duplex(1));
    let error = Connection::http1(socket, silent).read_u8().await.unwrap_err();
    assert_eq!((error.downcast().ok(), began.elapsed()), (Some(Expired::Deadline), HANDSHAKE));
    assert!(timeout(100 * HANDSHAKE, anonymous.expired()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_idle_sockets_evicts_only_its_own_kind() {
    let mut port = Port::new(8);
    let (mut trusted, mut anonymous) = (port.connect().await.unwrap(), port.connect().await.unwrap());
    trusted.set_trusted();
    anonymous.set_anonymous();
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(hold(port.connect().await.unwrap()));
        assert!(idle.iter().filter(|task| !task.is_finished()).count() <= 6);
    }
    for task in idle.drain(..94) {
        assert_eq!(task.await.unwrap(), Expired::Evicted);
    }
    assert_eq!((trusted.expired().now_or_never(), anonymous.expired().now_or_never()), (None, None));
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_connection_is_evicted_and_a_trusted_one_is_not() {
    let mut port = Port::new(1);
    let mut anonymous = port.connect().await.unwrap();
    anonymous.set_anonymous();
    let anonymous = hold(anonymous);
    let mut trusted = port.connect().await.unwrap();
    assert_eq!(anonymous.await.unwrap(), Expired::Evicted);
    trusted.set_trusted();
    assert!(port.connect().await.is_none());
    drop(trusted);
    assert!(port.connect().await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_failing_accept_backs_off_and_is_logged_once() {
    struct Exhausted(Arc<AtomicU32>);
    impl Listen for Exhausted {
        type Socket = ();

        fn poll_accept(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Poll::Ready(Err(rustix::io::Errno::MFILE.into()))
        }
    }
    let attempts = Arc::default();
    let mut acceptor = Acceptor::new(Exhausted(Arc::clone(&attempts)), Limits::new("test", 1, HANDSHAKE));
    assert!(timeout(Duration::from_millis(4950), acceptor.accept()).await.is_err());
    assert_eq!((attempts.load(Ordering::Relaxed), acceptor.suppressed), (50, 49));
}

#[tokio::test]
async fn accepted_connections_have_nagle_disabled() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let ((socket, _), _) = Acceptor::new(listener, Limits::new("test", 1, HANDSHAKE)).accept().await;
    assert!(socket.nodelay().unwrap());
}

#[test]
fn an_http2_client_is_trusted_at_its_first_request_however_its_bytes_are_split() {
    let mut rng = Rng::new(1);
    for _ in 0..200 {
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        for _ in 0..rng.below(4) {
            let len = rng.index(20);
            bytes.extend([0, 0, len as u8, 4, 0, 0, 0, 0, 0].into_iter().chain(std::iter::repeat_n(1, len)));
        }
        bytes.extend([0, 0, 5, 1, 4, 0, 0, 0, 1]);
        let authorized = rng.percent(50);
        let (mut opening, mut read) = (Opening::Rpc { authorized }, 0);
        for chunk in bytes.chunks(1 + rng.index(40)) {
            opening.on_write();
            assert_eq!(opening.stage(), if read < 24 { Stage::Handshake } else { Stage::Anonymous });
            opening.on_read(chunk);
            read += chunk.len();
        }
        assert_eq!(opening.stage(), if authorized { Stage::Trusted } else { Stage::Anonymous });
    }
}

#[test]
fn a_framed_client_is_trusted_once_the_server_responds() {
    let mut opening = Opening::Rpc { authorized: true };
    opening.on_read(b"ballast framed stream 1\n");
    assert_eq!(opening.stage(), Stage::Handshake);
    opening.on_write();
    assert_eq!(opening.stage(), Stage::Trusted);
}
