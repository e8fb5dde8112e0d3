//! Compares the protobuf definitions with the list of those that cannot grow.

use std::collections::BTreeMap;

use tonic_prost_build::FileDescriptorSet;

/// The number of fields, values or RPCs of each frozen item, by its full name.
pub(crate) struct Frozen(BTreeMap<String, String>);

impl Frozen {
    /// Reads lines of a name and a number. Other lines start with `#`.
    pub(crate) fn parse(text: &str) -> Self {
        let items = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));
        Self(items.map(|(name, size)| (name.to_owned(), size.to_owned())).collect())
    }

    /// The top-level messages and enums that are not frozen. Fails if a frozen item has changed its size, or if a
    /// new one could never grow.
    pub(crate) fn extensible_types(
        &self,
        descriptors: &FileDescriptorSet,
        default_methods: bool,
    ) -> Result<Vec<String>, String> {
        let mut extensible = Vec::new();
        for file in &descriptors.file {
            let full_name = |name: &str| format!(".{}.{name}", file.package());
            for message in &file.message_type {
                let name = full_name(message.name());
                let nested_values: usize = message.enum_type.iter().map(|nested| nested.value.len()).sum();
                if !self.is_frozen(&name, message.field.len() + nested_values)? {
                    extensible.push(name);
                }
            }
            for enumeration in &file.enum_type {
                let name = full_name(enumeration.name());
                if !self.is_frozen(&name, enumeration.value.len())? {
                    extensible.push(name);
                }
            }
            for service in file.service.iter().filter(|_| !default_methods) {
                let (name, size) = (full_name(service.name()), service.method.len());
                if !self.is_frozen(&name, size)? {
                    return Err(format!(
                        "a service without default methods cannot grow; add `{name} {size}` to frozen.txt"
                    ));
                }
            }
        }
        Ok(extensible)
    }

    fn is_frozen(&self, name: &str, size: usize) -> Result<bool, String> {
        match self.0.get(name) {
            Some(frozen) if *frozen != size.to_string() => Err(format!(
                "{name} is frozen with {frozen} members, but has {size}; see docs/internals/compatibility.md"
            )),
            frozen => Ok(frozen.is_some()),
        }
    }
}
