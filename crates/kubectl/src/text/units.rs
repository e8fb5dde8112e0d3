//! Sizes and times in few columns. What is unknown is a `-`.

pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| String::from("-"), |value| value.to_string())
}

/// Three digits, with the units of a Kubernetes quantity.
pub(crate) fn size(bytes: Option<u64>) -> String {
    or_dash(bytes.map(ballast_api::size::short_quantity))
}

pub(crate) fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

pub(crate) fn age(then_ms: Option<u64>, now_ms: u64) -> String {
    or_dash(then_ms.map(|then_ms| duration(now_ms.saturating_sub(then_ms) / 1000)))
}

pub(crate) fn latency(seconds: Option<f64>) -> String {
    or_dash(seconds.map(|seconds| match seconds {
        ..0.001 => format!("{:.0}us", seconds * 1e6),
        ..1.0 => format!("{:.1}ms", seconds * 1e3),
        _ => format!("{seconds:.1}s"),
    }))
}
