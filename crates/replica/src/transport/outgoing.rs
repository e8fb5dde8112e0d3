//! The sending half of a stream, on either transport.

use ballast_rpc::framed::{self, Closed, Message};
use tokio::sync::mpsc::{self, error::TrySendError};
use tonic::Status;

/// Dropping it ends the stream.
pub(crate) enum Outgoing<M> {
    Framed(framed::Sender<M>),
    Grpc(mpsc::Sender<Result<M, Status>>),
}

impl<M: Message> Outgoing<M> {
    /// Queues a message when there is space for it.
    pub(crate) async fn send(&self, message: M) -> Result<(), Closed> {
        match self {
            Self::Framed(sender) => sender.send(message).await,
            Self::Grpc(sender) => sender.send(Ok(message)).await.map_err(|_| Closed),
        }
    }

    /// Sends a message without waiting. Later ones may overtake it.
    pub(crate) fn send_detached(&self, message: M) {
        match self {
            Self::Framed(sender) => _ = sender.push(message),
            Self::Grpc(sender) => {
                if let Err(TrySendError::Full(message)) = sender.try_send(Ok(message))
                    && let Ok(runtime) = tokio::runtime::Handle::try_current()
                {
                    let sender = sender.clone();
                    runtime.spawn(async move { _ = sender.send(message).await });
                }
            }
        }
    }

    /// Ends the stream with an error.
    pub(crate) fn fail(&self, status: &Status) {
        match self {
            Self::Framed(sender) => sender.fail(status.message()),
            Self::Grpc(sender) => _ = sender.try_send(Err(status.clone())),
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        match self {
            Self::Framed(sender) => sender.is_closed(),
            Self::Grpc(sender) => sender.is_closed(),
        }
    }

    pub(crate) async fn closed(&self) {
        match self {
            Self::Framed(sender) => sender.closed().await,
            Self::Grpc(sender) => sender.closed().await,
        }
    }
}
