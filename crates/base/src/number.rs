//! Numbers as text, read and written as Redis does.
//!
//! Deliberately not here: exact decimal sums (`INCRBYFLOAT`); see [`crate::decimal`].
//!
//! Invariants:
//! - An integer has exactly one text that parses, so storing the number instead of the text loses nothing.
//! - `parse_f64(format_f64(x)) == x` for every `x` but NaN.
//!
//! Source: behaviour of Redis 7.2 `string2ll`, `string2d` and `d2string` (util.c). `d2string` prints the digits of
//! Grisu2, which sometimes are more than needed; ours never are.

/// Longest text of an `i64`: `-9223372036854775808`.
pub const I64_TEXT_BYTES_MAX: usize = 20;
/// Longest text of a `u64`: `18446744073709551615`.
pub const U64_TEXT_BYTES_MAX: usize = 20;
/// Longest text [`format_f64`] makes: a sign, 17 digits and a few zeros or an exponent.
pub const F64_TEXT_BYTES_MAX: usize = 32;
/// Significant digits that always suffice to tell one `f64` from another.
const F64_DIGITS_MAX: usize = 17;
/// A number with this many digits always fits a `u64`, so it needs no overflow check.
const U64_DIGITS_SAFE: usize = 19;

/// Reads an integer as strictly as Redis does: digits with at most one leading `-`, no `+`, no spaces, no leading
/// zeros, no `-0`, nothing out of range.
#[inline]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let Some((b'-', magnitude)) = text.split_first() else {
        return i64::try_from(parse_u64(text)?).ok();
    };
    match parse_u64(magnitude)? {
        0 => None,
        magnitude if magnitude <= i64::MIN.unsigned_abs() => Some(magnitude.wrapping_neg() as i64),
        _ => None,
    }
}

/// Reads a non-negative integer under the rules of [`parse_i64`].
#[inline]
pub fn parse_u64(text: &[u8]) -> Option<u64> {
    match text {
        [b'0'] => Some(0),
        [b'1'..=b'9', ..] if text.len() <= U64_TEXT_BYTES_MAX => parse_digits(text),
        _ => None,
    }
}

/// `text` starts with a digit other than zero and holds at most [`U64_TEXT_BYTES_MAX`] bytes.
#[inline]
fn parse_digits(text: &[u8]) -> Option<u64> {
    let (safe, rest) = text.split_at(text.len().min(U64_DIGITS_SAFE));
    let mut value = 0u64;
    for byte in safe {
        value = value * 10 + digit_of(*byte)?;
    }
    match rest {
        [] => Some(value),
        [last, ..] => value.checked_mul(10)?.checked_add(digit_of(*last)?),
    }
}

#[inline]
fn digit_of(byte: u8) -> Option<u64> {
    let digit = byte.wrapping_sub(b'0');
    (digit <= 9).then_some(u64::from(digit))
}

/// Reads a double: the whole text, no spaces, `inf` and `infinity` in any case and with a sign, no NaN.
///
/// A finite number that is too large for a double, or too small and not zero, is refused, as in Redis. Like
/// `strtod`, this accepts hexadecimal numbers (`0x1.8p3`).
pub fn parse_f64(text: &[u8]) -> Option<f64> {
    let Ok(value) = std::str::from_utf8(text).ok()?.parse::<f64>() else {
        let (value, is_zero) = parse_hexadecimal(text)?;
        return (value.is_finite() && (value != 0.0 || is_zero)).then_some(value);
    };
    let spelled_in_digits = text.iter().any(u8::is_ascii_digit);
    if value.is_nan() {
        return None;
    }
    if value.is_infinite() && spelled_in_digits {
        return None;
    }
    if value == 0.0 && mantissa_holds_a_digit_above_zero(text) {
        return None;
    }
    Some(value)
}

/// Reads a double as `strtod` does: white space may precede it, and a number out of range is infinite or zero. NaN is
/// refused.
pub fn parse_f64_saturating(text: &[u8]) -> Option<f64> {
    let text = text.trim_ascii_start();
    let decimal = std::str::from_utf8(text).ok()?.parse::<f64>().ok();
    decimal.or_else(|| Some(parse_hexadecimal(text)?.0)).filter(|value| !value.is_nan())
}

/// Returns whether the text begins with a minus, and the text without its sign.
pub(crate) fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    }
}

/// Reads `[sign]0xDIGITS[.DIGITS][p[sign]DECIMAL]`. Returns the value, and whether all its digits are zero.
#[cold]
fn parse_hexadecimal(text: &[u8]) -> Option<(f64, bool)> {
    let (is_negative, [b'0', b'x' | b'X', text @ ..]) = split_sign(text) else { return None };
    let (digits, mut exponent) = match text.iter().position(|byte| matches!(byte, b'p' | b'P')) {
        Some(at) => {
            let (_, power) = split_sign(&text[at + 1..]);
            let is_number = !power.is_empty() && power.iter().all(u8::is_ascii_digit);
            (&text[..at], is_number.then(|| leading_number(&text[at + 1..]))?)
        }
        None => (text, 0),
    };
    let mut parts = digits.splitn(2, |byte| *byte == b'.');
    let (whole, fraction) = (parts.next()?, parts.next().unwrap_or_default());
    whole.first().or(fraction.first())?;
    let mut mantissa = 0u64;
    for byte in whole.iter().chain(fraction) {
        let digit = u64::from(char::from(*byte).to_digit(16)?);
        if mantissa >> 60 == 0 {
            mantissa = (mantissa << 4) | digit;
        } else {
            // Further digits only decide a tie when the mantissa is rounded.
            mantissa |= u64::from(digit != 0);
            exponent = exponent.saturating_add(4);
        }
    }
    // Two factors, because the power alone may be out of range although the product is not.
    let exponent = exponent.saturating_sub(4 * fraction.len() as i64).clamp(-2000, 2000) as i32;
    let value = mantissa as f64 * 2f64.powi(exponent / 2) * 2f64.powi(exponent - exponent / 2);
    Some((if is_negative { -value } else { value }, mantissa == 0))
}

fn mantissa_holds_a_digit_above_zero(text: &[u8]) -> bool {
    text.iter().take_while(|byte| !matches!(byte, b'e' | b'E')).any(|byte| matches!(byte, b'1'..=b'9'))
}

/// The text of a number, on the stack. Dereferences to its bytes.
#[derive(Clone, Copy, Debug)]
pub struct NumberText {
    bytes: [u8; F64_TEXT_BYTES_MAX],
    used_bytes: u8,
}

impl NumberText {
    #[inline]
    fn new() -> Self {
        NumberText { bytes: [0; F64_TEXT_BYTES_MAX], used_bytes: 0 }
    }

    #[inline]
    fn of(text: &[u8]) -> Self {
        let mut made = NumberText::new();
        made.extend(text);
        made
    }

    #[inline]
    fn extend(&mut self, more: &[u8]) {
        let start = usize::from(self.used_bytes);
        self.bytes[start..start + more.len()].copy_from_slice(more);
        self.used_bytes += more.len() as u8;
    }

    fn extend_zeros(&mut self, count: usize) {
        self.extend(&[b'0'; F64_TEXT_BYTES_MAX][..count]);
    }

    /// The bytes of the text, all ASCII.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.used_bytes)]
    }
}

impl std::ops::Deref for NumberText {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.as_bytes()
    }
}

/// The decimal text of an integer: the only one that [`parse_i64`] accepts for it.
#[inline]
pub fn format_i64(value: i64) -> NumberText {
    NumberText::of(itoa::Buffer::new().format(value).as_bytes())
}

/// The decimal text of an unsigned integer: the only one that [`parse_u64`] accepts for it.
#[inline]
pub fn format_u64(value: u64) -> NumberText {
    NumberText::of(itoa::Buffer::new().format(value).as_bytes())
}

/// The text of a double as Redis 7.2 replies and stores it: `inf`, `-inf`, `nan`, `-0`; whole numbers up to 2^62
/// without an exponent; otherwise the shortest digits that read back the same, as a plain decimal if that is short,
/// else with an exponent (`1.5e+300`, `1e-7`).
pub fn format_f64(value: f64) -> NumberText {
    if value.is_nan() {
        return NumberText::of(b"nan");
    }
    if value.is_infinite() {
        return NumberText::of(if value < 0.0 { b"-inf" } else { b"inf" });
    }
    if value == 0.0 {
        return NumberText::of(if value.is_sign_negative() { b"-0" } else { b"0" });
    }
    if value.abs() <= INTEGER_MAGNITUDE_MAX && value.trunc() == value {
        return format_i64(value as i64);
    }
    format_shortest(value)
}

/// Up to here, Redis prints a whole double as an integer: half of `i64::MAX`, rounded to a double.
const INTEGER_MAGNITUDE_MAX: f64 = (1u64 << 62) as f64;

fn format_shortest(value: f64) -> NumberText {
    let (digits, exponent) = Digits::shortest(value.abs());
    let mut text = NumberText::new();
    if value < 0.0 {
        text.extend(b"-");
    }
    format_digits(&mut text, digits.as_slice(), exponent);
    text
}

/// Writes `digits` × 10^`exponent` in one of three shapes, chosen as Redis's fpconv does.
fn format_digits(text: &mut NumberText, digits: &[u8], exponent: i32) {
    let count = digits.len() as i32;
    let scientific = exponent + count - 1; // The exponent when one digit stands before the point.
    if exponent >= 0 && scientific < count + 7 {
        text.extend(digits);
        text.extend_zeros(exponent as usize);
    } else if exponent < 0 && (exponent > -7 || scientific.abs() < 4) {
        format_digits_with_point(text, digits, count + exponent);
    } else {
        format_digits_scientific(text, digits, scientific);
    }
}

/// `point` is the number of digits before the decimal point; if negative, the number of zeros after it.
fn format_digits_with_point(text: &mut NumberText, digits: &[u8], point: i32) {
    if point <= 0 {
        text.extend(b"0.");
        text.extend_zeros(point.unsigned_abs() as usize);
        text.extend(digits);
    } else {
        let (whole, fraction) = digits.split_at(point as usize);
        text.extend(whole);
        text.extend(b".");
        text.extend(fraction);
    }
}

fn format_digits_scientific(text: &mut NumberText, digits: &[u8], scientific: i32) {
    text.extend(&digits[..1]);
    if digits.len() > 1 {
        text.extend(b".");
        text.extend(&digits[1..]);
    }
    text.extend(if scientific < 0 { b"e-" } else { b"e+" });
    text.extend(itoa::Buffer::new().format(scientific.unsigned_abs()).as_bytes());
}

/// Significant digits in ASCII, the first and the last not zero.
struct Digits {
    bytes: [u8; F64_DIGITS_MAX],
    count: usize,
}

impl Digits {
    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.count]
    }

    /// The fewest digits, and the exponent of the last, that read back as `value`: positive, finite, not zero.
    fn shortest(value: f64) -> (Digits, i32) {
        assert!(value.is_finite());
        assert!(value > 0.0);
        let mut buffer = ryu::Buffer::new();
        let text = buffer.format_finite(value);
        let (mantissa, exponent) = match text.split_once('e') {
            Some((mantissa, exponent)) => (mantissa, exponent.parse().expect("ryu writes a decimal exponent")),
            None => (text, 0),
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        Digits::collect(whole.bytes().chain(fraction.bytes()), exponent - fraction.len() as i32)
    }

    /// Removes the zeros at both ends of `all`. Its last digit is worth 10^`exponent`.
    fn collect(all: impl Iterator<Item = u8>, mut exponent: i32) -> (Digits, i32) {
        let mut digits = Digits { bytes: [0; F64_DIGITS_MAX], count: 0 };
        let mut zeros_held = 0;
        for digit in all.skip_while(|digit| *digit == b'0') {
            if digit == b'0' {
                zeros_held += 1;
                continue;
            }
            digits.bytes[digits.count..digits.count + zeros_held].fill(b'0');
            digits.count += zeros_held;
            zeros_held = 0;
            digits.bytes[digits.count] = digit;
            digits.count += 1;
        }
        exponent += zeros_held as i32;
        assert!(digits.count > 0, "a number above zero has a digit above zero");
        (digits, exponent)
    }
}

/// Parses the integer at the start of `text`, as C's `atoi` does. Returns 0 if there is none, and saturates on overflow.
pub fn leading_number(text: &[u8]) -> i64 {
    let (is_negative, digits) = split_sign(text.trim_ascii_start());
    let step = |sum: i64, digit: &u8| sum.saturating_mul(10).saturating_add(i64::from(digit - b'0'));
    let number = digits.iter().take_while(|byte| byte.is_ascii_digit()).fold(0, step);
    if is_negative { -number } else { number }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn double_text(value: f64) -> String {
        String::from_utf8(format_f64(value).to_vec()).unwrap()
    }

    #[test]
    fn integers_round_trip_at_every_length_and_both_ends() {
        for value in (0..63)
            .flat_map(|bit| [1i64 << bit, (1i64 << bit) - 1, -(1i64 << bit)])
            .chain((0..19).flat_map(|power| [10i64.pow(power), 10i64.pow(power) - 1, -(10i64.pow(power))]))
            .chain([i64::MAX, i64::MIN, i64::MIN + 1])
        {
            assert_eq!(parse_i64(&format_i64(value)), Some(value));
            assert!(format_i64(value).len() <= I64_TEXT_BYTES_MAX);
        }
        assert_eq!(parse_u64(b"18446744073709551615"), Some(u64::MAX));
    }

    #[test]
    fn texts_that_are_not_the_one_text_of_an_integer_are_refused() {
        for text in [
            "",
            "-",
            "-0",
            "00",
            "01",
            "-01",
            "+1",
            " 1",
            "1 ",
            "1.0",
            "1e3",
            "0x1",
            "a",
            "1a",
            "--1",
            "9223372036854775808",
            "-9223372036854775809",
            "99999999999999999999",
            "100000000000000000000",
            "18446744073709551616",
            "1\0",
        ] {
            assert_eq!(parse_i64(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(parse_u64(b"18446744073709551616"), None);
        assert_eq!(parse_u64(b"-1"), None);
    }

    #[test]
    fn doubles_parse_as_redis_parses_them() {
        for (text, value) in [
            ("1", 1.0),
            ("-1.5", -1.5),
            ("+2", 2.0),
            (".5", 0.5),
            ("5.", 5.0),
            ("1e3", 1000.0),
            ("1E+3", 1000.0),
            ("0e9", 0.0),
            ("inf", f64::INFINITY),
            ("-INF", f64::NEG_INFINITY),
            ("+Infinity", f64::INFINITY),
            ("5e-324", 5e-324),
            ("007", 7.0),
            ("0x10", 16.0),
            ("-0X.8", -0.5),
            ("0x1.8p+3", 12.0),
            ("0x1p-1074", 5e-324),
            ("0x0p99999999999999999999", 0.0),
            ("0x20000000000001000000001p-36", 9_007_199_254_740_994.0),
        ] {
            assert_eq!(parse_f64(text.as_bytes()), Some(value), "{text:?}");
        }
        for text in ["", " 1", "1 ", "nan", "-NaN", "1e400", "-1e400", "1e-400", "1e", "e1", ".", "1_0", "infin", "1\0"]
        {
            assert_eq!(parse_f64(text.as_bytes()), None, "{text:?}");
        }
        for text in ["0x", "0x.", "0x1p", "0x1p+", "0x-1", "0x1.1.1", "0x1p1024", "0x1p-1076"] {
            assert_eq!(parse_f64(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(parse_f64(b"\xff"), None);
    }

    #[test]
    fn doubles_print_as_redis_prints_them() {
        for (value, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
            (1.0, "1"),
            (-3.0, "-3"),
            (3.5, "3.5"),
            (0.1, "0.1"),
            (0.30000000000000004, "0.30000000000000004"),
            (1e17, "100000000000000000"),
            (4e18, "4000000000000000000"),
            (1e19, "1e+19"),
            (1.5e300, "1.5e+300"),
            (-1e22, "-1e+22"),
            (123456789012345680000.0, "123456789012345680000"),
            (1e-5, "0.00001"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (1.5e-7, "1.5e-7"),
            (0.00015, "0.00015"),
            (0.0001234567891, "1.234567891e-4"),
            (0.001234567891, "0.001234567891"),
            (5e-324, "5e-324"),
            (f64::MAX, "1.7976931348623157e+308"),
            (1234567.891, "1234567.891"),
            (12345.678901234, "1.2345678901234e+4"),
        ] {
            assert_eq!(double_text(value), text);
        }
    }

    #[test]
    fn every_double_reads_back_the_same_and_fits() {
        let mut bits = 0x9e37_79b9_7f4a_7c15u64;
        for _ in 0..200_000 {
            bits = bits.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            let value = f64::from_bits(bits ^ (bits >> 29));
            if !value.is_nan() {
                assert_eq!(parse_f64(&format_f64(value)).map(f64::to_bits), Some(value.to_bits()), "{value:e}");
            }
        }
    }

    #[test]
    fn leading_number_ignores_what_follows() {
        for (text, number) in [("", 0), ("x", 0), ("12", 12), ("12x3", 12), ("-7", -7), (" 5", 5), ("-", 0), ("+4", 4)]
        {
            assert_eq!(leading_number(text.as_bytes()), number, "{text}");
        }
        assert_eq!(leading_number(b"99999999999999999999"), i64::MAX);
    }
}
