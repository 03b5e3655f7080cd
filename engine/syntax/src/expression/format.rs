//! The filters that format times and amounts.

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};
use minijinja::Error;
use minijinja::value::{Kwargs, ValueKind};

use super::Value;
use super::convert::{is_missing, number};
use super::library::invalid;

const FORMAT_BYTES_MAX: usize = 100;
/// As seconds, this is the year 5138. As milliseconds, it is 1973.
const MILLISECONDS_MIN: f64 = 1e11;
const DECIMALS_MAX: usize = 18;

/// The currencies of ISO 4217 that do not have two decimal places.
const DECIMALS: [(usize, &str); 3] = [
    (
        0,
        "BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX UYI VND VUV XAF XOF XPF",
    ),
    (3, "BHD IQD JOD KWD LYD OMR TND"),
    (4, "CLF UYW"),
];

fn float(value: &Value) -> Option<f64> {
    let number = match value.as_str() {
        Some(text) => text.trim().parse().ok(),
        None => Some(number(value.clone()))
            .filter(|n| n.kind() == ValueKind::Number)?
            .try_into()
            .ok(),
    };
    number.filter(|number: &f64| number.is_finite())
}

fn timestamp(value: &Value) -> Option<Timestamp> {
    if let Some(number) = float(value) {
        let unit = if number.abs() < MILLISECONDS_MIN {
            1000.0
        } else {
            1.0
        };
        return Timestamp::from_millisecond((number * unit).round() as i64).ok();
    }
    let text = value.as_str()?.trim();
    let in_utc = || Offset::UTC.to_timestamp(text.parse().ok()?).ok();
    let of_mail = || {
        jiff::fmt::rfc2822::DateTimeParser::new()
            .parse_timestamp(text)
            .ok()
    };
    text.parse().ok().or_else(of_mail).or_else(in_utc)
}

pub(super) fn date(value: Value, format: Option<&str>, kwargs: Kwargs) -> Result<Value, Error> {
    let offset = match kwargs.get::<Option<&str>>("offset")? {
        None => Offset::UTC,
        Some(text) => {
            let parsed = jiff::fmt::strtime::parse("%:z", text).ok();
            let offset = parsed.and_then(|parsed| parsed.offset());
            offset.ok_or_else(|| invalid("offset must look like +02:00".into()))?
        }
    };
    kwargs.assert_all_used()?;
    if is_missing(&value) {
        return Ok(Value::UNDEFINED);
    }
    let why = "date needs a Unix time, or text such as 2026-01-31T12:00:00Z";
    let time = timestamp(&value).ok_or_else(|| invalid(why.into()))?;
    let text = match format {
        None if offset.is_zero() => time.to_string(),
        None => time.display_with_offset(offset).to_string(),
        Some(format) if format.len() > FORMAT_BYTES_MAX => {
            return Err(invalid(format!(
                "a date format has at most {FORMAT_BYTES_MAX} bytes"
            )));
        }
        Some(format) => {
            jiff::fmt::strtime::format(format, &time.to_zoned_datetime(TimeZone::fixed(offset)))
                .map_err(|error| invalid(format!("invalid date format: {error}")))?
        }
    };
    Ok(Value::from(text))
}

/// Formats an amount in a currency's smallest unit. `unit` is a currency code or the decimal places.
pub(super) fn money(value: Value, unit: Option<Value>) -> Result<Value, Error> {
    if is_missing(&value) {
        return Ok(Value::UNDEFINED);
    }
    let of_code = |code: &str| {
        let has_code = |codes: &str| codes.split(' ').any(|own| own.eq_ignore_ascii_case(code));
        let found = DECIMALS.iter().find(|(_, codes)| has_code(codes));
        (code.len() == 3).then(|| found.map_or(2, |(decimals, _)| *decimals))
    };
    let decimals = unit.map_or(Some(2), |unit| {
        unit.as_str().map_or(unit.as_usize(), of_code)
    });
    let decimals = decimals
        .filter(|decimals| *decimals <= DECIMALS_MAX)
        .ok_or_else(|| invalid("money takes a currency code, or up to 18 decimal places".into()))?;
    let amount: i128 = value.to_string().parse().map_err(|_| {
        invalid("money needs a whole number of the smallest unit; for 19.9, use fixed".into())
    })?;
    let digits = format!("{:0>1$}", amount.unsigned_abs(), decimals + 1);
    let (whole, fraction) = digits.split_at(digits.len() - decimals);
    let (sign, point) = (
        if amount < 0 { "-" } else { "" },
        if decimals > 0 { "." } else { "" },
    );
    Ok(Value::from([sign, whole, point, fraction].concat()))
}

pub(super) fn fixed(value: Value, decimals: Option<usize>) -> Result<Value, Error> {
    match (float(&value), decimals.unwrap_or(2)) {
        _ if is_missing(&value) => Ok(Value::UNDEFINED),
        (Some(number), decimals @ ..=DECIMALS_MAX) => {
            Ok(Value::from(format!("{number:.decimals$}")))
        }
        _ => Err(invalid(
            "fixed needs a number, and up to 18 decimal places".into(),
        )),
    }
}
