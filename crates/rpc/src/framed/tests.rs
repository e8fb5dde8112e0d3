use std::io::IoSlice;
use std::sync::Arc;

use ballast_api::replica::{Append, Entry, PeerRequest, PeerResponse, peer_request};
use ballast_test_support::Rng;
use bytes::{BufMut, Bytes};
use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::codec::{Decoder, Encoder, FrameError};
use super::*;
use crate::{Listener, server};

const DIAL: Duration = Duration::from_secs(60);

fn append(seq: u64, sizes: &[usize]) -> PeerRequest {
    let entry = |size: &usize| Entry {
        index: seq,
        payload: (0..*size).map(|at| (at ^ size) as u8).collect(),
        ..Entry::default()
    };
    let op = peer_request::Op::Append(Append { entries: sizes.iter().map(entry).collect(), ..Append::default() });
    PeerRequest { seq, op: Some(op), ..PeerRequest::default() }
}

fn random_append(rng: &mut Rng) -> PeerRequest {
    let sizes: Vec<usize> = (0..rng.below(4)).map(|_| [0, 1, 4096, 8192, 32768, 70_000][rng.index(6)]).collect();
    append(rng.next_u64(), &sizes)
}

/// Drains the encoder in writes of random size.
fn wire(encoder: &mut Encoder, rng: &mut Rng) -> Vec<u8> {
    let mut wire = Vec::new();
    while encoder.len() > 0 {
        let mut slices = [IoSlice::new(&[]); 3];
        let used = encoder.slices(&mut slices);
        let most = 1 << rng.below(17);
        let sent: Vec<u8> = slices[..used].iter().flat_map(|slice| slice.iter().copied()).take(most).collect();
        encoder.advance(sent.len());
        wire.extend(sent);
    }
    wire
}

/// Decodes from reads of random size.
fn receive(mut wire: &[u8], rng: &mut Rng) -> Result<Vec<PeerRequest>, FrameError> {
    let (mut decoder, mut messages) = (Decoder::default(), Vec::new());
    loop {
        while let Some(message) = decoder.next()? {
            messages.push(message);
        }
        if wire.is_empty() {
            return Ok(messages);
        }
        let mut space = decoder.space();
        let (read, rest) = wire.split_at(wire.len().min(space.remaining_mut()).min(1 << rng.below(17)));
        space.put_slice(read);
        wire = rest;
    }
}

#[test]
fn messages_survive_any_split_into_reads_and_writes() {
    for seed in 0..100 {
        let (mut rng, mut encoder) = (Rng::new(seed), Encoder::default());
        let sent: Vec<PeerRequest> = (0..8).map(|_| random_append(&mut rng)).collect();
        for message in &sent {
            encoder.message(message.clone());
            (0..rng.below(2)).for_each(|_| encoder.ping());
        }
        assert!(receive(&wire(&mut encoder, &mut rng), &mut rng).unwrap() == sent, "seed {seed}");
    }
}

#[test]
fn damaged_frames_never_yield_more_payload_than_was_sent() {
    let mut refused = 0;
    for seed in 0..3000 {
        let (mut rng, mut encoder) = (Rng::new(seed), Encoder::default());
        encoder.message(append(seed, &[3, 0, 20]));
        let mut wire = wire(&mut encoder, &mut rng);
        let at = rng.index(wire.len());
        wire[at] ^= 1 << rng.below(8);
        let mut payload = 0;
        match receive(&wire, &mut rng) {
            Ok(mut messages) => {
                messages.iter_mut().for_each(|message| message.payloads(|bytes| payload += bytes.len()))
            }
            Err(_) => refused += 1,
        }
        assert!(payload <= 23, "seed {seed}");
    }
    assert!(refused > 500, "{refused}");
}

#[test]
fn an_oversized_frame_is_refused_by_its_prefix() {
    let prefix = [[0].as_slice(), &[0; 8], &u32::MAX.to_le_bytes()].concat();
    assert!(matches!(receive(&prefix, &mut Rng::new(0)), Err(FrameError::TooLong(_))));
}

#[test]
fn large_payloads_arrive_aligned() {
    let (mut rng, mut encoder) = (Rng::new(0), Encoder::default());
    encoder.message(append(1, &[4096, 65536]));
    let mut offsets = Vec::new();
    let mut received = receive(&wire(&mut encoder, &mut rng), &mut rng).unwrap();
    received[0].payloads(|payload| offsets.push(payload.as_ptr().addr() % 4096));
    assert_eq!(offsets, [0, 0]);
}

async fn listen(handler: Option<Handler>) -> Endpoint {
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = socket.local_addr().unwrap().to_string().parse().unwrap();
    let (listener, router) = (Listener::Tcp(socket), server().add_routes(tonic::service::Routes::default()));
    match handler {
        Some(handler) => tokio::spawn(listener.serve_with(router, handler, std::future::pending())),
        None => tokio::spawn(listener.serve(router, std::future::pending())),
    };
    endpoint
}

#[tokio::test]
async fn one_port_serves_framed_streams_and_grpc() {
    let pool = PoolId::random();
    let handler = move |call: Call| {
        assert_eq!(call.service(), Service::Peer(pool));
        let (out, responses) = mpsc::channel(4);
        let mut requests: Incoming<PeerRequest> = call.accept(ReceiverStream::new(responses));
        tokio::spawn(async move {
            let seq = requests.next().await.unwrap().unwrap().seq;
            out.send(Ok(PeerResponse { seq, volume: Bytes::from_static(b"v"), ..PeerResponse::default() }))
                .await
                .unwrap();
            out.send(Err(Status::permission_denied("not yours"))).await.unwrap();
        });
    };
    let endpoint = listen(Some(Arc::new(handler))).await;
    let connection = Connection::open(&endpoint, Service::Peer(pool), DIAL).await.unwrap().unwrap();
    assert_eq!(connection.protocol(), ballast_api::protocol::CURRENT);
    let requests = futures_util::stream::iter([append(7, &[1 << 20])]).chain(futures_util::stream::pending());
    let mut responses: Incoming<PeerResponse> = connection.start(requests);
    assert_eq!(responses.next().await.unwrap().unwrap().seq, 7);
    assert_eq!(responses.next().await.unwrap().unwrap_err().message(), "not yours");
    assert!(responses.next().await.is_none());

    let mut client = ballast_api::replica::replica_client::ReplicaClient::new(endpoint.connect().await.unwrap());
    let status = client.owner(ballast_api::replica::OwnerRequest::default()).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unimplemented);
}

#[tokio::test]
async fn an_older_server_and_a_refusal_both_lead_to_grpc() {
    for handler in [None, Some(Arc::new(drop::<Call>) as Handler)] {
        assert!(Connection::open(&listen(handler).await, Service::Volume, DIAL).await.unwrap().is_none());
    }
}

fn idle(socket: tokio::io::DuplexStream) -> Incoming<PeerResponse> {
    forward(futures_util::stream::pending::<Result<PeerResponse, Status>>(), incoming::split(Box::new(socket), &[]))
}

#[tokio::test(start_paused = true)]
async fn pings_keep_an_idle_stream_open_and_silence_ends_it() {
    let (near, far) = tokio::io::duplex(1 << 20);
    let (mut near, mut far) = (idle(near), idle(far));
    let either = async {
        tokio::select! { end = near.next() => end, end = far.next() => end }
    };
    assert!(tokio::time::timeout(Duration::from_secs(600), either).await.is_err());

    let (near, _frozen) = tokio::io::duplex(1 << 20);
    let began = tokio::time::Instant::now();
    assert!(idle(near).next().await.unwrap().unwrap_err().message().contains("nothing was received"));
    assert_eq!(began.elapsed(), Duration::from_secs(10));
}

fn split(socket: tokio::io::DuplexStream) -> (Sender<PeerRequest>, Incoming<PeerRequest>) {
    incoming::split(Box::new(socket), &[])
}

#[tokio::test(start_paused = true)]
async fn senders_take_turns_on_a_slow_link_and_the_end_follows_their_messages() {
    let (near, far) = tokio::io::duplex(1000);
    let ((sender, mut responses), (_pings, mut requests)) = (split(near), split(far));
    // Unread pings would fill the link in the other direction.
    tokio::spawn(async move { responses.next().await });
    let sender = Arc::new(sender);
    for first in [0, 1000] {
        let sender = sender.clone();
        tokio::spawn(async move {
            for seq in first..first + 100 {
                sender.send(append(seq, &[32 << 10])).await.unwrap();
            }
        });
    }
    drop(sender);
    let mut received = Vec::new();
    while let Some(request) = requests.next().await {
        received.push(request.unwrap().seq);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(received[..100].iter().filter(|seq| **seq >= 1000).count() > 30, "{received:?}");
    received.sort_by_key(|seq| seq / 1000);
    assert_eq!(received, Vec::from_iter((0..100).chain(1000..1100)));
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_pings_but_does_not_read_holds_a_bounded_queue_for_a_bounded_time() {
    let (near, far) = tokio::io::duplex(1000);
    let ((sender, mut responses), _hung) = (split(near), split(far));
    let (began, mut queued) = (tokio::time::Instant::now(), 0);
    while queued < 100 && sender.send(append(queued, &[64 << 10])).await.is_ok() {
        queued += 1;
    }
    assert_eq!((queued, began.elapsed()), (32, Duration::from_secs(10)));
    assert!(responses.next().await.unwrap().unwrap_err().message().contains("nothing could be sent"));
}
