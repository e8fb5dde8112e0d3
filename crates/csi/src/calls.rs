//! Reports the result and duration of each CSI call, for metrics.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tonic::Code;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

/// Receives the method, gRPC status code and duration of each call that has ended.
pub type Observer = Arc<dyn Fn(&str, Code, Duration) + Send + Sync>;

/// A gRPC service whose calls are reported.
#[derive(Clone)]
pub(crate) struct Observed<S> {
    service: S,
    observer: Option<Observer>,
}

impl<S> Observed<S> {
    pub(crate) fn new(service: S, observer: Option<Observer>) -> Self {
        Self { service, observer }
    }
}

impl<S: NamedService> NamedService for Observed<S> {
    const NAME: &'static str = S::NAME;
}

/// Reports when it is dropped, so that a call that its caller abandons counts too.
struct Call {
    observer: Option<Observer>,
    method: String,
    code: Code,
    started: Instant,
}

impl Call {
    fn end(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        // The caller chooses the path, and each method name becomes a series.
        let method = if self.code == Code::Unimplemented { "other" } else { &self.method };
        if let Some(observer) = &self.observer {
            observer(method, self.code, self.started.elapsed());
        }
    }
}

impl<S, In, Out> Service<http::Request<In>> for Observed<S>
where
    S: Service<http::Request<In>, Response = http::Response<Out>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<In>) -> Self::Future {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        let call = Call { observer: self.observer.clone(), method, code: Code::Cancelled, started: Instant::now() };
        let response = self.service.call(request);
        Box::pin(async move {
            let response = response.await?;
            // A unary call that fails has its status in the headers; one that succeeds, in the trailers.
            let status = response.headers().get("grpc-status");
            call.end(status.map_or(Code::Ok, |status| Code::from_bytes(status.as_bytes())));
            Ok(response)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::{Ready, ready};
    use std::sync::Mutex;

    use tonic::Status;

    use super::*;

    struct Replies(Option<Status>);

    impl Service<http::Request<()>> for Replies {
        type Response = http::Response<()>;
        type Error = Infallible;
        type Future = Ready<Result<Self::Response, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: http::Request<()>) -> Self::Future {
            ready(Ok(self.0.clone().map(Status::into_http).unwrap_or_default()))
        }
    }

    #[tokio::test]
    async fn successes_failures_and_abandoned_calls_are_reported() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = seen.clone();
        let observer: Observer =
            Arc::new(move |method, code, _| log.lock().unwrap().push(format!("{method} {code:?}")));
        let call = |status| {
            let request = http::Request::post("/csi.v1.Node/NodeStageVolume").body(()).unwrap();
            Observed::new(Replies(status), Some(observer.clone())).call(request)
        };
        call(None).await.unwrap();
        call(Some(Status::not_found(""))).await.unwrap();
        call(Some(Status::unimplemented(""))).await.unwrap();
        drop(call(None));
        assert_eq!(
            *seen.lock().unwrap(),
            ["NodeStageVolume Ok", "NodeStageVolume NotFound", "other Unimplemented", "NodeStageVolume Cancelled"]
        );
    }
}
