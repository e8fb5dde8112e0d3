//! The bounds that connections need of their transport.

use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream of any transport.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Socket for T {}
