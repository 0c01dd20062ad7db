//! Limits the widths and counts that a template passes to filters. MiniJinja allocates whatever they ask for (2.24),
//! and a failed allocation aborts the process.
//!
//! This catches mistakes, and is not a sandbox: a template can still build a huge value in several steps.

use minijinja::value::Rest;
use minijinja::{Environment, Error, ErrorKind, State, Value, filters};

/// The largest width or count.
const SIZE_MAX: u128 = 10_000;

/// Returns the largest width or count in the arguments of a filter, of which the first is the filtered value.
type SizeOf = fn(&[Value]) -> Option<u128>;

/// Replaces MiniJinja's filters that take a width or a count with ones that check it first.
pub(super) fn add_to(environment: &mut Environment<'_>) {
    let filters: [(&str, Value, SizeOf); 5] = [
        ("batch", Value::from_function(filters::batch), in_arguments),
        ("format", Value::from_function(filters::format), in_format_string),
        ("indent", Value::from_function(filters::indent), in_arguments),
        ("slice", Value::from_function(filters::slice), in_arguments),
        ("tojson", Value::from_function(filters::tojson), in_arguments),
    ];
    for (name, filter, size_of) in filters {
        environment.add_filter(name, move |state: &State<'_, '_>, arguments: Rest<Value>| {
            if size_of(&arguments) > Some(SIZE_MAX) {
                let why = format!("{name} has a width or count above the limit of {SIZE_MAX}");
                return Err(Error::new(ErrorKind::InvalidOperation, why));
            }
            filter.call(state, &arguments)
        });
    }
}

fn in_arguments(arguments: &[Value]) -> Option<u128> {
    let keywords = arguments.last().filter(|last| last.is_kwargs());
    let named = ["width", "indent"].into_iter().filter_map(|key| keywords?.get_attr(key).ok());
    arguments.get(1).cloned().into_iter().chain(named).filter_map(|size| u128::try_from(size).ok()).max()
}

/// Reads the widths and precisions of conversions such as `%-20s` and `%(key).3f`.
fn in_format_string(arguments: &[Value]) -> Option<u128> {
    let text = arguments.first()?.as_str()?.replace("%%", "");
    let numbers = text.split('%').skip(1).flat_map(|conversion| {
        let after_key = conversion.strip_prefix('(').and_then(|rest| Some(rest.split_once(')')?.1));
        let modifiers = after_key.unwrap_or(conversion).split(char::is_alphabetic).next().unwrap_or_default();
        modifiers.split(|character: char| !character.is_ascii_digit())
    });
    numbers.filter_map(|digits| digits.parse().ok()).max()
}
