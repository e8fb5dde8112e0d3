//! Formats a number of bytes. The notations differ because each is part of a released output.

/// Binary prefixes, from 1024 bytes up.
const PREFIXES: [&str; 6] = ["K", "M", "G", "T", "P", "E"];

/// For messages and the `ballast` command: `512 B`, `1 GiB`, `1.50 GiB`.
pub fn human(bytes: u64) -> String {
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let power = bytes.ilog2() / 10;
    let (unit, prefix) = (1u64 << (10 * power), PREFIXES[power as usize - 1]);
    if bytes.is_multiple_of(unit) {
        format!("{} {prefix}iB", bytes / unit)
    } else {
        format!("{:.2} {prefix}iB", bytes as f64 / unit as f64)
    }
}

/// Three digits and a letter for a power of 1024, as in the columns of ZFS and cStor: `1.58M`.
pub fn short(bytes: u64) -> String {
    if bytes < 1024 {
        return bytes.to_string();
    }
    let mut value = bytes as f64 / 1024.0;
    let mut letter = 0;
    while value >= 999.5 && letter + 1 < PREFIXES.len() {
        value /= 1024.0;
        letter += 1;
    }
    let places = match value {
        value if value >= 99.95 => 0,
        value if value >= 9.995 => 1,
        _ => 2,
    };
    let text = format!("{value:.places$}");
    let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{text}{}", PREFIXES[letter])
}

/// Like [`short`], but a valid Kubernetes quantity: `1.58Mi`.
pub fn short_quantity(bytes: u64) -> String {
    if bytes < 1024 { short(bytes) } else { short(bytes) + "i" }
}

/// An exact quantity in the largest unit up to `Ti` that divides it: `1536Mi`.
pub fn exact_quantity(bytes: u64) -> String {
    match (bytes.trailing_zeros() / 10).min(4) {
        0 => bytes.to_string(),
        power => format!("{}{}i", bytes >> (10 * power), PREFIXES[power as usize - 1]),
    }
}

/// An exact quantity in whole `Gi` if possible, and otherwise in bytes.
pub fn gibibyte_quantity(bytes: u64) -> String {
    if bytes.is_multiple_of(1 << 30) { format!("{}Gi", bytes >> 30) } else { bytes.to_string() }
}

/// A quantity in powers of 1000, rounded down so that small writes do not each change a status.
pub fn decimal_quantity(bytes: u64) -> String {
    match bytes {
        0..1_000 => bytes.to_string(),
        1_000..10_000_000 => format!("{}k", bytes / 1_000),
        _ => format!("{}M", bytes / 1_000_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_look_like_those_of_cstor() {
        for (bytes, text) in [
            (0, "0"),
            (512, "512"),
            (1 << 10, "1K"),
            (1_656_750, "1.58M"),
            (10_672_000_000, "9.94G"),
            (10 << 30, "10G"),
            (100 << 30, "100G"),
            (1023 << 20, "1G"),
            (u64::MAX, "16E"),
        ] {
            assert_eq!(short(bytes), text);
        }
    }

    #[test]
    fn each_notation_has_its_own_units_and_rounding() {
        let notations: [fn(u64) -> String; 5] =
            [human, short_quantity, exact_quantity, gibibyte_quantity, decimal_quantity];
        for (bytes, expected) in [
            (512, ["512 B", "512", "512", "512", "512"]),
            (4096, ["4 KiB", "4Ki", "4Ki", "4096", "4k"]),
            (3 << 29, ["1.50 GiB", "1.5Gi", "1536Mi", "1610612736", "1610M"]),
            (1 << 50, ["1 PiB", "1Pi", "1024Ti", "1048576Gi", "1125899906M"]),
        ] {
            assert_eq!(notations.map(|format| format(bytes)), expected);
        }
    }
}
