//! Version numbers, and the oldest Kubernetes that Ballast runs on.

/// The chart's `kubeVersion`.
pub(crate) const OLDEST_KUBERNETES: (u32, u32) = (1, 25);

/// The first two numbers of a version such as `v1.34.2` or `6.1.0-18-amd64`.
pub(crate) fn major_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.trim_start_matches('v').split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

pub(crate) fn too_old(kubernetes: &str) -> String {
    let (major, minor) = OLDEST_KUBERNETES;
    format!("{kubernetes} is too old; Ballast needs {major}.{minor} or newer")
}

#[cfg(test)]
mod tests {
    #[test]
    fn oldest_kubernetes_is_that_of_the_chart() {
        let (major, minor) = super::OLDEST_KUBERNETES;
        let chart = include_str!("../../../charts/ballast/Chart.yaml");
        assert!(chart.contains(&format!("kubeVersion: \">={major}.{minor}.0-0\"")));
    }
}
