//! The configuration file with the files and variables that it uses, as another host needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::expand::expand;
use crate::tree::{Node, NodeData};
use crate::values::Values;
use crate::{Env, Fault, Origin, Place};

/// Where the text of a bundle expects its files, wherever the node has them.
pub const DIRECTORY: &str = "/etc/ankusa/";
pub const SIGNING_KEY: &str = "SIGNING_KEY";

/// The keys whose values are never stored, each with the name by which a command asks for it.
const WITHHELD: [(&str, &str); 3] = [
    ("backup.signing_key", SIGNING_KEY),
    ("backup.store.s3.access_key_id", "AWS_ACCESS_KEY_ID"),
    ("backup.store.s3.secret_access_key", "AWS_SECRET_ACCESS_KEY"),
];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Input {
    /// A name in [`DIRECTORY`].
    File(String),
    Variable(String),
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Bundle {
    pub yaml: String,
    /// The contents by name, without trailing line breaks.
    pub files: BTreeMap<String, String>,
    pub variables: BTreeMap<String, String>,
    /// Where the values that are left out belong, each with the name by which a command asks for it.
    pub withheld: Vec<(Input, String)>,
    #[serde(skip)]
    pub unstored: Unstored,
}

/// The key and the path of each file that the node needs and the bundle lacks. This follows from the other fields, so
/// it is neither stored nor compared.
#[derive(Clone, Default)]
pub struct Unstored(pub BTreeSet<(String, String)>);

impl PartialEq for Unstored {
    fn eq(&self, _: &Unstored) -> bool {
        true
    }
}

/// Whether a variable describes one host, so that no other host gets it.
fn is_host_variable(name: &str) -> bool {
    let suffixes = [
        "_IP",
        "_ADVERTISE_URL",
        "_NODE_ID",
        "_NEW_NODE",
        "_WAIT_FOR_OWNER",
    ];
    name.starts_with("ANKUSA_NODE_")
        || (name.starts_with("ANKUSA_") && suffixes.iter().any(|end| name.ends_with(end)))
}

struct Collector<'a> {
    bundle: Bundle,
    /// The directory of the configuration file.
    directory: Option<&'a Path>,
    values: &'a Values,
    env: &'a Env,
}

impl Bundle {
    pub(super) fn collect(
        bytes: &[u8],
        root: &Node,
        origin: &Origin,
        values: &Values,
        env: &Env,
    ) -> Bundle {
        let file = match origin {
            Origin::File(file) => std::path::absolute(file).ok(),
            Origin::Tryout => None,
        };
        let mut collector = Collector {
            bundle: Bundle {
                yaml: String::from_utf8_lossy(bytes).into(),
                ..Bundle::default()
            },
            directory: file.as_deref().and_then(Path::parent),
            values,
            env,
        };
        collector.visit("", root);
        for (key, found) in &values.found {
            if let Place::Env(name) = &found.place {
                collector.scalar(key, &format!("${{{name}}}"));
            }
        }
        for name in env.names().filter(|name| name.starts_with("OTEL_")) {
            collector.variable(name);
        }
        // Another key, such as one of the archive, can use the same input.
        let mut bundle = collector.bundle;
        for (input, _) in &bundle.withheld {
            match input {
                Input::File(name) => bundle.files.remove(name),
                Input::Variable(name) => bundle.variables.remove(name),
            };
        }
        bundle
    }
}

impl Collector<'_> {
    fn visit(&mut self, key: &str, node: &Node) {
        match &node.data {
            NodeData::Null => {}
            NodeData::Scalar(text) => self.scalar(key, text),
            NodeData::List(items) => items.iter().for_each(|item| self.visit(key, item)),
            NodeData::Map(entries) => {
                for (name, _, value) in entries {
                    self.visit(&crate::table::join(key, name), value);
                }
            }
        }
    }

    fn scalar(&mut self, key: &str, text: &str) {
        let unescaped = text.replace("$${", "");
        let references = unescaped
            .split("${")
            .skip(1)
            .filter_map(|rest| rest.split_once('}'));
        let inputs = Vec::from_iter(references.map(|(inner, _)| self.reference(inner)));
        if let Some((_, label)) = WITHHELD.iter().find(|(withheld, _)| *withheld == key) {
            match &inputs[..] {
                [input]
                    if text.starts_with("${") && text.ends_with('}') && !text.contains(":-") =>
                {
                    self.withhold(input.clone(), label)
                }
                _ => {
                    let why = "must be one ${file:…} or ${VARIABLE}, because backup.configuration stores the text of this file";
                    self.values
                        .fault(key.into(), self.values.place(key), Fault::Rule(why.into()));
                }
            }
        }
        let is_token = key.ends_with(".token_file");
        let is_pem = [".ca", ".cert", ".key"]
            .iter()
            .any(|end| key.ends_with(end));
        if (is_pem || is_token)
            && let Ok(given) = expand(text, self.env)
        {
            // Tokens, and TLS files in other directories, belong to the programs that renew them.
            if is_pem && Path::new(&given.text).parent() == self.directory {
                self.tls_file(&given.text, &inputs);
            } else if is_token
                || [".tls.", ".ssl.", ".acme."]
                    .iter()
                    .any(|part| key.contains(part))
            {
                self.bundle.unstored.0.insert((key.into(), given.text));
            }
        }
    }

    /// Adds a file of the configuration's directory. `inputs` are the parts of its path that are not in the text.
    fn tls_file(&mut self, path: &str, inputs: &[Input]) {
        let moved = format!("{DIRECTORY}{}", self.file(path));
        self.bundle.yaml = self.bundle.yaml.replace(path, &moved);
        for input in inputs {
            if let Input::Variable(name) = input
                && let Some(value) = self.bundle.variables.get_mut(name)
            {
                if value == path {
                    value.clone_from(&moved);
                } else if Some(Path::new(value)) == self.directory
                    && Path::new(value) != Path::new(DIRECTORY)
                {
                    *value = DIRECTORY.into();
                }
            }
        }
    }

    /// Adds the input of `${inner}`.
    fn reference(&mut self, inner: &str) -> Input {
        let Some(path) = inner.strip_prefix("file:") else {
            return self.variable(inner.split_once(":-").map_or(inner, |(name, _)| name));
        };
        let name = self.file(path);
        self.bundle.yaml = self.bundle.yaml.replace(
            &format!("${{{inner}}}"),
            &format!("${{file:{DIRECTORY}{name}}}"),
        );
        Input::File(name)
    }

    /// Returns the file's name in the bundle.
    fn file(&mut self, path: &str) -> String {
        let relative = self
            .directory
            .and_then(|directory| Path::new(path).strip_prefix(directory).ok()?.to_str());
        let name = relative.unwrap_or(path).replace('/', "%");
        if let Ok(given) = expand(&format!("${{file:{path}}}"), self.env) {
            self.bundle.files.insert(name.clone(), given.text);
        }
        name
    }

    fn variable(&mut self, name: &str) -> Input {
        let input = Input::Variable(name.into());
        let is_store_key = name.starts_with("AZURE_STORAGE_") && name != "AZURE_STORAGE_ACCOUNT"
            || [
                "AWS_ACCESS_KEY_ID",
                "AWS_SECRET_ACCESS_KEY",
                "GOOGLE_SERVICE_ACCOUNT_KEY",
            ]
            .contains(&name);
        match self.env.get(name) {
            Some(Ok(_)) if is_store_key => self.withhold(input.clone(), name),
            Some(Ok(value)) if !is_host_variable(name) => {
                drop(self.bundle.variables.insert(name.into(), value.into()))
            }
            _ => {}
        }
        input
    }

    /// Further signing keys are asked for as `SIGNING_KEY_2` and so on.
    fn withhold(&mut self, input: Input, label: &str) {
        let withheld = &mut self.bundle.withheld;
        if withheld.iter().all(|(known, _)| *known != input) {
            let label = match withheld
                .iter()
                .filter(|(_, known)| known.starts_with(label))
                .count()
            {
                0 => label.into(),
                count => format!("{label}_{}", count + 1),
            };
            withheld.push((input, label));
        }
    }
}
