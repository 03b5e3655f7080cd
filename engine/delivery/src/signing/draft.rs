//! A request under construction, with access to its fields by name. Pure.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use ankusa_syntax::field_scan::{FieldScan, FieldSet};
use ankusa_syntax::template::Field;
use ankusa_syntax::{JsonPath, document, target};
use serde_json::Value;

use super::SignError;

pub const FORM_TYPE: &str = "application/x-www-form-urlencoded";

#[derive(Clone, Default)]
pub struct Draft<'a> {
    /// By lower-case name.
    pub headers: BTreeMap<String, String>,
    /// Encoded, without `?`.
    pub query: String,
    pub body: Cow<'a, [u8]>,
}

impl Draft<'_> {
    pub fn get(&self, field: &Field) -> Option<String> {
        let parameter = |encoded: &[u8], name: &str| {
            form_urlencoded::parse(encoded)
                .find(|pair| pair.0 == name)
                .map(|pair| pair.1.into_owned())
        };
        match field {
            Field::Header(name) => self.headers.get(name).cloned(),
            Field::Query(name) => parameter(self.query.as_bytes(), name),
            Field::Form(name) => parameter(&self.body, name),
            Field::Json(path) => match document::parse(&self.body[self.span(path)?])? {
                Value::Null => None,
                Value::String(text) => Some(text),
                other => Some(other.to_string()),
            },
        }
    }

    /// Adds or replaces a field.
    pub fn set(&mut self, field: &Field, value: &str) -> Result<(), SignError> {
        let replaced = |encoded: &[u8], name: &str| {
            let others = form_urlencoded::parse(encoded).filter(|pair| pair.0 != name);
            form_urlencoded::Serializer::new(String::new())
                .extend_pairs(others)
                .append_pair(name, value)
                .finish()
        };
        match field {
            Field::Header(name) => match self.headers.get_mut(name) {
                Some(old) => value.clone_into(old),
                None => drop(self.headers.insert(name.clone(), value.into())),
            },
            Field::Query(name) => {
                let pair = format!("{}={}", target::component(name), target::component(value));
                self.query = target::merge(&target::without(&self.query, &pair).join("&"), &pair);
            }
            Field::Form(_) if !self.is_form() => {
                return Err(SignError::BodyShape("a URL-encoded form"));
            }
            Field::Form(name) => self.body = replaced(&self.body, name).into_bytes().into(),
            Field::Json(path) => self.set_json(path, Value::from(value).to_string().as_bytes())?,
        }
        Ok(())
    }

    pub fn set_if_absent(&mut self, field: &Field, value: &str) -> Result<(), SignError> {
        if self.get(field).is_none() {
            self.set(field, value)
        } else {
            Ok(())
        }
    }

    pub fn json(&self) -> Result<Value, SignError> {
        document::parse(&self.body).ok_or(SignError::BodyShape(
            "JSON of at most 2 MiB without repeated names",
        ))
    }

    /// Where a value is in a JSON body.
    pub fn span(&self, path: &JsonPath) -> Option<Range<usize>> {
        let names = path.names();
        let fields = FieldSet::new([&names[..]]);
        let mut scan = FieldScan::whole(&fields);
        while !scan.step_to(&self.body, &names).ok()? {}
        scan.first(&names)
    }

    /// Replaces a value and keeps all other bytes. Adding a value encodes the body again.
    pub fn set_json(&mut self, path: &JsonPath, json: &[u8]) -> Result<(), SignError> {
        let mut span = self.span(path);
        if span.is_none() {
            let mut root = self.json()?;
            document::entry(&mut root, path).ok_or(SignError::STRUCTURE)?;
            self.body = root.to_string().into_bytes().into();
            span = self.span(path);
        }
        let span = span.ok_or(SignError::STRUCTURE)?;
        self.body = [&self.body[..span.start], json, &self.body[span.end..]]
            .concat()
            .into();
        Ok(())
    }

    pub fn is_form(&self) -> bool {
        self.headers
            .get("content-type")
            .is_some_and(|value| value.starts_with(FORM_TYPE))
    }
}
