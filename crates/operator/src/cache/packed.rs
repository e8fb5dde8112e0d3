//! An object that is cached as compressed JSON. Kubernetes' types have space for every optional field, and take
//! several times as much memory.

use std::borrow::Cow;
use std::sync::Arc;

use kube::runtime::reflector::Lookup;

use crate::api::Object;

#[derive(Clone)]
pub(crate) struct Packed<K> {
    name: Option<String>,
    namespace: Option<String>,
    version: Option<String>,
    form: Form<K>,
}

#[derive(Clone)]
enum Form<K> {
    Compressed {
        data: Arc<[u8]>,
        length: usize,
    },
    /// It did not survive a round trip.
    Whole(Arc<K>),
}

impl<K: Object + Default> Packed<K> {
    pub(crate) fn new(object: K) -> Self {
        let metadata = object.meta();
        Self {
            name: metadata.name.clone(),
            namespace: metadata.namespace.clone(),
            version: metadata.resource_version.clone(),
            form: compress(&object).unwrap_or_else(|| Form::Whole(Arc::new(object))),
        }
    }

    pub(crate) fn unpack(&self) -> Arc<K> {
        match &self.form {
            // `compress` has decoded the same bytes.
            Form::Compressed { data, length } => Arc::new(decode(data, *length).unwrap_or_default()),
            Form::Whole(object) => object.clone(),
        }
    }
}

fn compress<K: Object>(object: &K) -> Option<Form<K>> {
    let json = serde_json::to_vec(object).ok()?;
    let data = zstd::bulk::compress(&json, 1).ok()?;
    decode::<K>(&data, json.len())?;
    Some(Form::Compressed { data: data.into(), length: json.len() })
}

fn decode<K: Object>(data: &[u8], length: usize) -> Option<K> {
    serde_json::from_str(str::from_utf8(&zstd::bulk::decompress(data, length).ok()?).ok()?).ok()
}

impl<K: Lookup<DynamicType = ()>> Lookup for Packed<K> {
    type DynamicType = ();

    fn kind(dynamic: &()) -> Cow<'_, str> {
        K::kind(dynamic)
    }

    fn group(dynamic: &()) -> Cow<'_, str> {
        K::group(dynamic)
    }

    fn version(dynamic: &()) -> Cow<'_, str> {
        K::version(dynamic)
    }

    fn plural(dynamic: &()) -> Cow<'_, str> {
        K::plural(dynamic)
    }

    fn name(&self) -> Option<Cow<'_, str>> {
        self.name.as_deref().map(Cow::from)
    }

    fn namespace(&self) -> Option<Cow<'_, str>> {
        self.namespace.as_deref().map(Cow::from)
    }

    fn resource_version(&self) -> Option<Cow<'_, str>> {
        self.version.as_deref().map(Cow::from)
    }

    fn uid(&self) -> Option<Cow<'_, str>> {
        None
    }
}
