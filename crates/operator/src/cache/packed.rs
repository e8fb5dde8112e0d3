//! An object that is cached as compressed JSON. Kubernetes' types have space for every optional field, and take
//! several times as much memory.

use std::borrow::Cow;
use std::sync::Arc;

use kube::runtime::reflector::Lookup;
use zstd::bulk::{Compressor, Decompressor};

use crate::api::Object;

#[derive(Clone)]
pub(crate) struct Packed<K, S = ()> {
    /// What is read too often to decode the object for it.
    pub(crate) summary: S,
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
        dictionary: Arc<[u8]>,
    },
    /// It did not survive a round trip.
    Whole(Arc<K>),
}

/// Loading a dictionary takes time in proportion to its length.
const MAX_DICTIONARY_BYTES: usize = 8 << 10;

impl<K: Object + Default> Packed<K> {
    pub(crate) fn packer() -> impl FnMut(K) -> Self + Send {
        Self::packer_with(|_| ())
    }

    pub(crate) fn unpack(&self) -> Arc<K> {
        self.try_unpack().unwrap_or_default()
    }
}

impl<K: Object, S> Packed<K, S> {
    /// Returns a function that packs objects. Those of one kind differ little, so the first is the dictionary for all.
    pub(crate) fn packer_with(summarize: fn(&K) -> S) -> impl FnMut(K) -> Self + Send {
        let mut dictionary = None;
        move |object| {
            let metadata = object.meta();
            Self {
                summary: summarize(&object),
                name: metadata.name.clone(),
                namespace: metadata.namespace.clone(),
                version: metadata.resource_version.clone(),
                form: compress(&object, &mut dictionary).unwrap_or_else(|| Form::Whole(Arc::new(object))),
            }
        }
    }

    /// Fails only for lack of memory, because `compress` has decoded the same bytes.
    pub(crate) fn try_unpack(&self) -> Option<Arc<K>> {
        match &self.form {
            Form::Compressed { data, length, dictionary } => decode(data, *length, dictionary).map(Arc::new),
            Form::Whole(object) => Some(object.clone()),
        }
    }
}

fn compress<K: Object>(object: &K, dictionary: &mut Option<Arc<[u8]>>) -> Option<Form<K>> {
    let json = serde_json::to_vec(object).ok()?;
    let dictionary = dictionary.get_or_insert_with(|| json[..json.len().min(MAX_DICTIONARY_BYTES)].into()).clone();
    let data = Compressor::with_dictionary(1, &dictionary).ok()?.compress(&json).ok()?;
    decode::<K>(&data, json.len(), &dictionary)?;
    Some(Form::Compressed { data: data.into(), length: json.len(), dictionary })
}

fn decode<K: Object>(data: &[u8], length: usize, dictionary: &[u8]) -> Option<K> {
    let json = Decompressor::with_dictionary(dictionary).ok()?.decompress(data, length).ok()?;
    serde_json::from_str(str::from_utf8(&json).ok()?).ok()
}

impl<K: Lookup<DynamicType = ()>, S> Lookup for Packed<K, S> {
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

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    #[test]
    fn an_object_stores_only_how_it_differs_from_the_first() {
        let common: String = (0..100).map(|number| crate::api::digest(&number.into())).collect();
        let mut pack = Packed::packer();
        for name in ["first", "second"] {
            let object = ConfigMap { data: Some([(name.into(), common.clone())].into()), ..ConfigMap::default() };
            let packed = pack(object.clone());
            assert_eq!(*packed.unpack(), object);
            assert!(matches!(packed.form, Form::Compressed { data, length, .. } if data.len() < length / 10));
        }
    }
}
