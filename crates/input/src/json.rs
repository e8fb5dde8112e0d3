//! JSON documents and their values.

use std::fmt;

use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::names::quoted;
pub use crate::scalar::{flag, number};
use crate::{text, words};

/// How often an object may repeat a key that is not a comment.
const MAX_REPEATS: usize = 64;

/// Parses a [document](text::document). A repeated key gets spaces at its end, so that
/// [`Keys::normalize`](crate::Keys::normalize) sees every value. Of a repeated comment, the last is kept.
pub fn parse(document: &str) -> serde_json::Result<Value> {
    serde_json::from_str::<Unique>(&text::document(document)).map(|unique| unique.0)
}

/// Converts a value. An error says where it is, as in `volumes[0].name`.
pub fn typed<T: DeserializeOwned>(value: Value) -> serde_json::Result<T> {
    serde_path_to_error::deserialize(value).map_err(de::Error::custom)
}

/// The items of the list under `key`, if there is one.
pub fn items<'a>(object: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    object.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten()
}

/// A value in which repeated keys have been made unique.
struct Unique(Value);

impl<'de> Deserialize<'de> for Unique {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(UniqueVisitor).map(Self)
    }
}

struct UniqueVisitor;

macro_rules! scalars {
    ($($method:ident: $type:ty),*) => {
        $(fn $method<E>(self, value: $type) -> Result<Value, E> {
            Ok(value.into())
        })*
    };
}

impl<'de> Visitor<'de> for UniqueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Unique(item)) = sequence.next_element()? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some((mut key, Unique(value))) = map.next_entry::<String, _>()? {
            let len = key.len();
            while fields.contains_key(&key) && !words::is_comment(&key) {
                if key.len() - len == MAX_REPEATS {
                    let key = quoted(&key[..len]);
                    return Err(de::Error::custom(format!("key {key} is repeated more than {MAX_REPEATS} times")));
                }
                key.push(' ');
            }
            fields.insert(key, value);
        }
        Ok(fields.into())
    }
}
