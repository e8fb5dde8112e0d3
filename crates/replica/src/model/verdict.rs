//! Decides which replicas differ, from the hashes of their maps. No I/O.

use std::collections::BTreeMap;

use ballast_api::control::Verification;

/// `digests` has every voter that stores data. The result has no index or time yet.
pub(crate) fn judge(digests: &BTreeMap<u64, Option<u64>>) -> Verification {
    let with = |wanted: &dyn Fn(Option<u64>) -> bool| -> Vec<u64> {
        digests.iter().filter(|(_, digest)| wanted(**digest)).map(|(id, _)| *id).collect()
    };
    let (compared, unchecked) = (with(&|digest| digest.is_some()), with(&|digest| digest.is_none()));
    let mut groups = digests.values().flatten().map(|value| with(&|digest| digest == Some(*value)));
    let agreeing =
        groups.find(|same| same.len() == compared.len() || 2 * same.len() > digests.len()).unwrap_or_default();
    let differing = compared.into_iter().filter(|id| !agreeing.contains(id)).collect();
    Verification { agreeing, differing, unchecked, ..Verification::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_all_replicas_outvotes_another() {
        let lists = |digests: &[Option<u64>]| {
            let result = judge(&(1..).zip(digests.iter().copied()).collect());
            [result.agreeing, result.differing, result.unchecked]
        };
        assert_eq!(lists(&[Some(7), Some(7), None]), [vec![1, 2], vec![], vec![3]]);
        assert_eq!(lists(&[Some(8), Some(7), Some(7)]), [vec![2, 3], vec![1], vec![]]);
        assert_eq!(lists(&[Some(8), Some(7), None]), [vec![], vec![1, 2], vec![3]]);
        assert_eq!(lists(&[Some(8), Some(7)]), [vec![], vec![1, 2], vec![]]);
    }
}
