//! A fake API server for command tests. It responds by method and path, and records each request.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use http::{Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};

/// The method, path and query of each recorded request.
#[derive(Clone, Default)]
pub(crate) struct Calls(Arc<Mutex<Vec<[String; 3]>>>);

impl Calls {
    /// The paths of the requests with this method.
    pub(crate) fn of(&self, method: &str) -> Vec<String> {
        self.part(1, method)
    }

    /// The queries of the requests with this method.
    pub(crate) fn queries(&self, method: &str) -> Vec<String> {
        self.part(2, method)
    }

    fn part(&self, part: usize, method: &str) -> Vec<String> {
        let calls = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        calls.iter().filter(|call| call[0] == method).map(|call| call[part].clone()).collect()
    }
}

/// Returns a client whose requests are handled by `respond(method, path)`. `None` becomes a 404.
pub(crate) fn server(respond: impl Fn(&str, &str) -> Option<Value> + Send + Sync + 'static) -> (Client, Calls) {
    let calls = Calls::default();
    let (recorded, respond) = (calls.clone(), Arc::new(respond));
    let service = tower::service_fn(move |request: Request<Body>| {
        let (method, path) = (request.method().as_str().to_owned(), request.uri().path().to_owned());
        let call = [method.clone(), path.clone(), request.uri().query().unwrap_or_default().to_owned()];
        recorded.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push(call);
        let found = respond(&method, &path);
        let code = if found.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
        let body = found.unwrap_or_else(|| {
            json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound",
                "message": format!("{path} not found"), "code": 404})
        });
        let mut response = Response::new(Body::from(body.to_string().into_bytes()));
        *response.status_mut() = code;
        async move { Ok::<_, Infallible>(response) }
    });
    (Client::new(service, "openebs"), calls)
}
