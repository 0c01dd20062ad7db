//! Formats numbers for people.

/// Formats a number with thousands separators: `10,001`.
pub(crate) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() * 4 / 3);
    for (place, digit) in digits.char_indices() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a byte count in decimal units: `1.5 GB`.
pub(crate) fn bytes(amount: u64) -> String {
    let units = ["kB", "MB", "GB", "TB", "PB", "EB"];
    let mut scaled = amount as f64;
    let mut unit = "bytes";
    for next in units {
        // From 999.5 on, the value would be rounded to 1,000, so it needs the next unit.
        if scaled < 999.5 {
            break;
        }
        (scaled, unit) = (scaled / 1_000.0, next);
    }
    let digits = if unit == "bytes" || scaled >= 99.95 { 0 } else { 1 };
    format!("{scaled:.digits$} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_formatted_in_decimal_units() {
        let listed = [
            (0, "0 bytes"),
            (999, "999 bytes"),
            (1_000, "1.0 kB"),
            (93_400_000_000, "93.4 GB"),
            (99_960_000_000, "100 GB"),
            (999_700_000_000, "1.0 TB"),
            (u64::MAX, "18.4 EB"),
        ];
        for (amount, words) in listed {
            assert_eq!(bytes(amount), words);
        }
    }
}
