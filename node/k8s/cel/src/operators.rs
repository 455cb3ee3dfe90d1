//! Equality, order, arithmetic and `in`.

use std::cmp::Ordering;

use crate::value::{Outcome, Val, invalid, no_overload, overflow};
use crate::{Budget, EvalError};

/// The operators that need all their operands, by the parser's names.
pub(crate) const NAMES: [&str; 14] =
    ["_==_", "_!=_", "_<_", "_<=_", "_>_", "_>=_", "_+_", "_-_", "_*_", "_/_", "_%_", "@in", "!_", "-_"];

pub(crate) fn apply<'a>(name: &str, operands: &[Val<'a>], budget: &mut Budget) -> Outcome<'a> {
    let yes = match (name, operands) {
        ("_==_", [a, b]) => equal(a, b, budget)?,
        ("_!=_", [a, b]) => !equal(a, b, budget)?,
        ("_<_" | "_<=_" | "_>_" | "_>=_", [a, b]) => {
            budget.spend(a.steps().min(b.steps()))?;
            match order(a, b).ok_or_else(|| no_overload(name, operands))? {
                Ordering::Less => name.contains('<'),
                Ordering::Equal => name.contains('='),
                Ordering::Greater => name.contains('>'),
            }
        }
        ("@in", [one, Val::List(list)]) => list.contains(one, budget)?,
        ("@in", [key, Val::Map(map)]) => map.get(key, budget)?.is_some(),
        ("!_", [Val::Bool(yes)]) => !*yes,
        ("-_", [Val::Int(n)]) => return n.checked_neg().map(Val::Int).ok_or_else(overflow),
        ("-_", [Val::Double(n)]) => return Ok(Val::Double(-*n)),
        ("_+_" | "_-_" | "_*_" | "_/_" | "_%_", [a, b]) => return arithmetic(name, a, b, budget),
        _ => return Err(no_overload(name, operands)),
    };
    Ok(Val::Bool(yes))
}

/// Values of different types are unequal, except for numbers.
pub(crate) fn equal(a: &Val<'_>, b: &Val<'_>, budget: &mut Budget) -> Result<bool, EvalError> {
    budget.spend(1)?;
    Ok(match (a, b) {
        (Val::Null, Val::Null) | (Val::Optional(None), Val::Optional(None)) => true,
        (Val::Optional(Some(a)), Val::Optional(Some(b))) => equal(a, b, budget)?,
        (Val::List(a), Val::List(b)) if a.size() != b.size() => false,
        (Val::List(a), Val::List(b)) if a.list_type() != "atomic" => a.covers(b, budget)? && b.covers(a, budget)?,
        (Val::List(a), Val::List(b)) => {
            for index in 0..a.size() {
                if !equal(&a.get(index)?, &b.get(index)?, budget)? {
                    return Ok(false);
                }
            }
            true
        }
        (Val::Map(a), Val::Map(b)) if a.size() != b.size() => false,
        (Val::Map(a), Val::Map(b)) => {
            let entries = a.entries(budget)?;
            for (key, value) in &entries {
                let Some(other) = b.get(key, budget)? else { return Ok(false) };
                if !equal(value, &other, budget)? {
                    return Ok(false);
                }
            }
            // Properties that are null have no entry.
            entries.len() == b.size() || entries.len() == b.entries(budget)?.len()
        }
        (Val::Type(a), Val::Type(b)) | (Val::Format(a), Val::Format(b)) => a == b,
        (Val::Ip(a), Val::Ip(b)) => a == b,
        (Val::Cidr(a), Val::Cidr(b)) => a == b,
        (Val::Url(a), Val::Url(b)) => a == b,
        _ => {
            budget.spend(a.steps().min(b.steps()))?;
            order(a, b) == Some(Ordering::Equal)
        }
    })
}

/// `None` if the two have no order.
pub(crate) fn order(a: &Val<'_>, b: &Val<'_>) -> Option<Ordering> {
    match (a, b) {
        (Val::Bool(a), Val::Bool(b)) => Some(a.cmp(b)),
        (Val::Text(a), Val::Text(b)) => Some(a.as_bytes().cmp(b.as_bytes())),
        (Val::Bytes(a), Val::Bytes(b)) => Some(a.cmp(b)),
        (Val::Duration(a), Val::Duration(b)) => Some(a.cmp(b)),
        (Val::Timestamp(a), Val::Timestamp(b)) => Some(a.cmp(b)),
        (Val::Quantity(a), Val::Quantity(b)) => Some(a.cmp(b)),
        (Val::Semver(a), Val::Semver(b)) => Some(a.cmp_precedence(b)),
        (Val::Double(a), Val::Double(b)) => a.partial_cmp(b),
        (Val::Double(a), b) => a.partial_cmp(&(whole(b)? as f64)),
        (a, Val::Double(b)) => (whole(a)? as f64).partial_cmp(b),
        (a, b) => Some(whole(a)?.cmp(&whole(b)?)),
    }
}

fn whole(value: &Val<'_>) -> Option<i128> {
    match value {
        Val::Int(n) => Some(i128::from(*n)),
        Val::Uint(n) => Some(i128::from(*n)),
        _ => None,
    }
}

pub(crate) fn arithmetic<'a>(name: &str, left: &Val<'a>, right: &Val<'a>, budget: &mut Budget) -> Outcome<'a> {
    budget.spend(left.steps() + right.steps())?;
    let result = match (name, left, right) {
        (_, Val::Int(a), Val::Int(b)) => {
            i64::try_from(of_whole(name, i128::from(*a), i128::from(*b))?).ok().map(Val::Int)
        }
        (_, Val::Uint(a), Val::Uint(b)) => {
            u64::try_from(of_whole(name, i128::from(*a), i128::from(*b))?).ok().map(Val::Uint)
        }
        ("_+_", Val::Double(a), Val::Double(b)) => Some(Val::Double(a + b)),
        ("_-_", Val::Double(a), Val::Double(b)) => Some(Val::Double(a - b)),
        ("_*_", Val::Double(a), Val::Double(b)) => Some(Val::Double(a * b)),
        ("_/_", Val::Double(a), Val::Double(b)) => Some(Val::Double(a / b)),
        ("_+_", Val::Text(a), Val::Text(b)) => Some(Val::text([&**a, &**b].concat())),
        ("_+_", Val::Bytes(a), Val::Bytes(b)) => Some(Val::Bytes(a.iter().chain(b.iter()).copied().collect())),
        ("_+_", Val::List(a), Val::List(b)) => {
            let mut all = a.elements()?;
            for one in b.elements()? {
                if a.list_type() != "set" || !a.contains(&one, budget)? {
                    all.push(one);
                }
            }
            Some(Val::list(all))
        }
        ("_+_", Val::Duration(a), Val::Duration(b)) => a.checked_add(*b).map(Val::Duration),
        ("_-_", Val::Duration(a), Val::Duration(b)) => a.checked_sub(*b).map(Val::Duration),
        ("_+_", Val::Timestamp(at), Val::Duration(by)) | ("_+_", Val::Duration(by), Val::Timestamp(at)) => {
            at.checked_add(*by).ok().map(Val::Timestamp)
        }
        ("_-_", Val::Timestamp(at), Val::Duration(by)) => at.checked_sub(*by).ok().map(Val::Timestamp),
        ("_-_", Val::Timestamp(a), Val::Timestamp(b)) => Some(Val::Duration(a.duration_since(*b))),
        _ => return Err(no_overload(name, &[left.clone(), right.clone()])),
    };
    result.ok_or_else(overflow)
}

fn of_whole(name: &str, a: i128, b: i128) -> Result<i128, EvalError> {
    match name {
        "_+_" => Ok(a + b),
        "_-_" => Ok(a - b),
        "_*_" => a.checked_mul(b).ok_or_else(overflow),
        "_/_" => a.checked_div(b).ok_or_else(|| invalid("division by zero")),
        _ => a.checked_rem(b).ok_or_else(|| invalid("modulus by zero")),
    }
}
