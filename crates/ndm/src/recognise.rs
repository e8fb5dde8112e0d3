//! Matches devices to their `BlockDevice` objects.
//!
//! An object records its device's keys in the [`IDENTITY`] annotation. A device matches the object with which it shares
//! the strongest key, unless they conflict on a stronger one. A device therefore keeps its object when it is renamed,
//! moved, labelled or wiped. An object never represents two devices:
//!
//! * If two local devices share a key that [must be unique](KeyKind::must_be_unique), the original keeps the object.
//!   The duplicate gets its own object with a status message, and is not offered.
//! * If another node's object has the device's label or world-wide name, the object moves here once that node reports
//!   the device missing or goes down. Until then, the local device gets its own object with a status message. Other
//!   keys never match across nodes, because nodes cloned from one image share partition and file system UUIDs.
//!
//! Matching is pure, and its result does not depend on the order of the devices.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::k8s::BlockDevice;

use crate::device::{Device, Key, KeyKind, hash};

/// The `BlockDevice` annotation that lists the device's keys, separated by spaces.
pub const IDENTITY: &str = "ndm.io/identity";

/// The device identity recorded in an existing object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Known {
    /// The object's name.
    pub name: String,
    /// The node that last reported the device.
    pub node: String,
    /// The last reported path.
    pub path: String,
    /// The keys in the identity annotation.
    pub keys: BTreeSet<Key>,
    /// True unless the node has reported the device missing. Stopping a node disk manager does not give up its devices.
    pub held: bool,
    /// Whether the device is released for wiping, in which case a blank device may match.
    pub released: bool,
}

impl Known {
    /// Extracts the recorded identity from an object.
    pub fn of(object: &BlockDevice) -> Self {
        let status = object.status.clone().unwrap_or_default();
        let keys = object.metadata.annotations.iter().flatten().find(|(key, _)| *key == IDENTITY);
        Self {
            name: object.metadata.name.clone().unwrap_or_default(),
            node: object.spec.node_attributes.node_name.clone(),
            path: object.spec.path.clone(),
            keys: keys.map(|(_, text)| text.split(' ').filter_map(Key::parse).collect()).unwrap_or_default(),
            held: status.state != "Inactive",
            released: status.claim_state == "Released",
        }
    }

    fn has(&self, key: &Key) -> bool {
        // An object that has lost its annotation still matches the key from which its name was derived.
        self.keys.contains(key) || (self.keys.is_empty() && self.name == object_name(&key.hash))
    }
}

/// The result of matching one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The object's name.
    pub name: String,
    /// The keys that are unique to this device, to be recorded in the object.
    pub keys: Vec<Key>,
    /// Another device with the same identity. If set, this device is not offered.
    pub duplicate_of: Option<String>,
}

/// The result of [`recognise`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recognised {
    /// One for each device, in order.
    pub verdicts: Vec<Verdict>,
    /// Other nodes that hold the object of a local device. If one is down, call [`recognise`] again with it in `gone`.
    pub contested: BTreeSet<String>,
}

/// The name of the object of a block device.
pub fn object_name(hash: &str) -> String {
    format!("blockdevice-{hash}")
}

/// The name of the object of a sparse file.
pub fn sparse_name(hostname: &str, path: &str) -> String {
    format!("sparse-{}", hash(&["sparse", hostname, path]))
}

/// Finds the object of each device. `gone` lists the nodes that are known to be down.
pub fn recognise(node: &str, devices: &[Device], known: &[Known], gone: &BTreeSet<String>) -> Recognised {
    let mut matcher = Matcher {
        node,
        devices,
        known,
        gone,
        object: vec![None; devices.len()],
        conflicting_keys: vec![BTreeSet::new(); devices.len()],
        duplicate_of: vec![None; devices.len()],
        contested: BTreeSet::new(),
    };
    for kind in KeyKind::ALL {
        for (key, group) in groups(devices, kind) {
            matcher.match_group(key, &group);
        }
    }
    matcher.finish()
}

/// Groups device indices by their key of the given kind.
fn groups(devices: &[Device], kind: KeyKind) -> BTreeMap<&Key, Vec<usize>> {
    let mut groups: BTreeMap<&Key, Vec<usize>> = BTreeMap::new();
    for (at, device) in devices.iter().enumerate() {
        for key in device.keys.iter().filter(|key| key.kind == kind) {
            groups.entry(key).or_default().push(at);
        }
    }
    groups
}

struct Matcher<'a> {
    node: &'a str,
    devices: &'a [Device],
    known: &'a [Known],
    gone: &'a BTreeSet<String>,
    /// The matched object of each device, as an index into `known`.
    object: Vec<Option<usize>>,
    /// For each device, the keys that it cannot use because another device has them too.
    conflicting_keys: Vec<BTreeSet<Key>>,
    duplicate_of: Vec<Option<String>>,
    contested: BTreeSet<String>,
}

impl Matcher<'_> {
    fn match_group(&mut self, key: &Key, group: &[usize]) {
        let possible = |at: &usize| {
            let known = &self.known[*at];
            known.has(key) && (known.node == self.node || key.kind.moves()) && !self.object.contains(&Some(*at))
        };
        let mut candidates: Vec<usize> = (0..self.known.len()).filter(possible).collect();
        // Prefer this node's objects. The other criteria only make the order deterministic.
        candidates.sort_by_key(|at| {
            let known = &self.known[*at];
            (known.node != self.node, !known.held, &known.name)
        });
        for candidate in candidates {
            let unmatched: Vec<usize> = group
                .iter()
                .copied()
                .filter(|at| self.object[*at].is_none() && self.compatible(*at, candidate, key.kind))
                .collect();
            let known = &self.known[candidate];
            if !unmatched.is_empty() && known.node != self.node && known.held && !self.gone.contains(&known.node) {
                self.contest(key, &unmatched, known);
                continue;
            }
            if let Some(best) = self.best(&unmatched, candidate) {
                self.object[best] = Some(candidate);
            }
        }
        if group.len() > 1 {
            self.resolve_duplicates(key, group);
        }
    }

    /// Marks the devices as duplicates of a device on another node.
    fn contest(&mut self, key: &Key, unmatched: &[usize], known: &Known) {
        self.contested.insert(known.node.clone());
        for at in unmatched {
            self.conflicting_keys[*at].insert(key.clone());
            self.duplicate_of[*at].get_or_insert(format!("{} on node {}", known.path, known.node));
        }
    }

    /// Takes a shared key from every device except the one that matched its object, and marks clones and second paths
    /// as duplicates.
    fn resolve_duplicates(&mut self, key: &Key, group: &[usize]) {
        let owner = group.iter().copied().find(|at| self.object[*at].is_some_and(|object| self.known[object].has(key)));
        for at in group.iter().copied().filter(|at| Some(*at) != owner) {
            // A device that a stronger key distinguishes is not a duplicate.
            let is_distinct = self.object[at].is_some()
                || self.devices[at].keys.iter().any(|other| {
                    other.kind < key.kind && other.kind.must_be_unique() && !self.conflicting_keys[at].contains(other)
                });
            self.conflicting_keys[at].insert(key.clone());
            if key.kind.must_be_unique() && !is_distinct {
                let other = owner.or_else(|| group.iter().copied().find(|other| *other != at));
                let path = other.map(|other| self.devices[other].path.clone()).unwrap_or_default();
                self.duplicate_of[at].get_or_insert(path);
            }
        }
    }

    /// Whether a match on a key of this kind is consistent with all stronger keys.
    fn compatible(&self, at: usize, candidate: usize, kind: KeyKind) -> bool {
        let (device, known) = (&self.devices[at], &self.known[candidate]);
        // A disk can be relabelled, so a label conflict rules out only matches on weak keys.
        let counts = |other: &KeyKind| *other < kind && (*other != KeyKind::Label || kind.is_weak());
        KeyKind::ALL.into_iter().filter(counts).all(|other| {
            let mut device_keys = device.keys.iter().filter(|key| key.kind == other).peekable();
            let is_recorded = known.keys.iter().any(|key| key.kind == other);
            match (device_keys.peek().is_some(), is_recorded) {
                (true, true) => device_keys.any(|key| known.keys.contains(key)),
                // A weak key cannot match a device that lacks the recorded WWN or serial number. The same holds for the
                // label, unless the device is released for wiping or is unreadable.
                (false, true) if kind.is_weak() => match other {
                    KeyKind::Label => known.released || !device.readable,
                    KeyKind::Wwn | KeyKind::Serial => false,
                    _ => true,
                },
                _ => true,
            }
        })
    }

    /// The device that has the most in common with the object, or `None` on a tie.
    fn best(&self, unmatched: &[usize], candidate: usize) -> Option<usize> {
        let known = &self.known[candidate];
        let score = |at: usize| {
            let device = &self.devices[at];
            let shared = device.keys.iter().filter(|key| known.keys.contains(key)).count();
            shared * 2 + usize::from(known.node == self.node && known.path == device.path)
        };
        let top = unmatched.iter().map(|at| score(*at)).max()?;
        let mut best = unmatched.iter().copied().filter(|at| score(*at) == top);
        best.next().filter(|_| best.next().is_none())
    }

    fn finish(self) -> Recognised {
        let mut names: BTreeSet<String> = self.known.iter().map(|known| known.name.clone()).collect();
        let verdicts = (0..self.devices.len()).map(|at| {
            let mut keys = self.devices[at].keys.clone();
            keys.retain(|key| !self.conflicting_keys[at].contains(key));
            if let Some(object) = self.object[at].filter(|_| !self.devices[at].readable) {
                let label = self.known[object].keys.iter().filter(|key| key.kind == KeyKind::Label);
                keys.splice(0..0, label.cloned());
            }
            let name = match self.object[at] {
                Some(object) => self.known[object].name.clone(),
                None => {
                    let name = self.new_name(&keys, &names);
                    names.insert(name.clone());
                    name
                }
            };
            Verdict { name, keys, duplicate_of: self.duplicate_of[at].clone() }
        });
        Recognised { verdicts: verdicts.collect(), contested: self.contested }
    }

    /// Derives a name from the strongest key. If it is taken, salts the hash with the node name and a counter.
    fn new_name(&self, keys: &[Key], taken: &BTreeSet<String>) -> String {
        let key_hash = keys.first().map(|key| key.hash.as_str()).unwrap_or_default();
        let plain = object_name(key_hash);
        let salted = (1..).map(|n: u32| object_name(&hash(&["again", key_hash, self.node, &n.to_string()])));
        std::iter::once(plain).chain(salted).find(|name| !taken.contains(name)).unwrap_or_default()
    }
}
