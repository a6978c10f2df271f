//! A flag for each option that the kinds of sink or source declare.

use std::collections::BTreeMap;
use std::path::Path;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use quorate_admin::api::{OptionValue, Secret};
use quorate_connectors::{Input, KINDS, Kind, OptionSpec};
use quorate_model::object::ObjectKind;

use crate::cli::access::read_text;
use crate::terminal::Failure;

const HEADING: &str = "Connection options (an empty value restores the default)";

pub(super) type SinkFlags = OptionFlags<true>;
pub(super) type SourceFlags = OptionFlags<false>;

/// The flags that were given, each with its values.
#[derive(Debug)]
pub(super) struct OptionFlags<const IS_SINK: bool>(Vec<(Flag, Vec<Secret>)>);

#[derive(Debug)]
struct Flag {
    long: String,
    option: &'static str,
    input: Input,
    help: String,
}

impl<const IS_SINK: bool> OptionFlags<IS_SINK> {
    /// Reads the files that the flags name. `None` if no flag was given.
    pub(super) fn into_options(self) -> Result<Option<BTreeMap<String, OptionValue>>, Failure> {
        let mut options: BTreeMap<String, Vec<Secret>> = BTreeMap::new();
        for (flag, values) in self.0 {
            for mut value in values {
                if flag.input == Input::File && !value.expose().is_empty() {
                    let contents = read_text(Path::new(value.expose()))?;
                    value = Secret::new(contents.trim_end_matches(['\r', '\n']).to_owned());
                }
                options
                    .entry(flag.option.to_owned())
                    .or_default()
                    .push(value);
            }
        }
        if options.is_empty() {
            return Ok(None);
        }
        let options = options
            .into_iter()
            .map(|(name, values)| (name, OptionValue::List(values)));
        Ok(Some(options.collect()))
    }

    fn flags() -> Vec<Flag> {
        let direction = if IS_SINK {
            ObjectKind::Sink
        } else {
            ObjectKind::Source
        };
        let kinds: Vec<&Kind> = KINDS
            .iter()
            .filter(|kind| kind.direction() == direction)
            .collect();
        let mut options: Vec<OptionSpec> = kinds.iter().flat_map(|kind| kind.options()).collect();
        // The options of all kinds come last.
        options.sort_by_cached_key(|option| users(&kinds, *option).len() == kinds.len());
        let mut flags: Vec<Flag> = Vec::new();
        for option in &options {
            if flags.iter().any(|flag| flag.option == option.name) {
                continue;
            }
            let long = option.name.replace('_', "-");
            flags.push(Flag {
                long: long.clone(),
                option: option.name,
                input: option.input,
                help: help(&kinds, option.name),
            });
            if option.is_secret && option.input != Input::File {
                flags.push(Flag {
                    long: format!("{long}-file"),
                    option: option.name,
                    input: Input::File,
                    help: format!("Read --{long} from a file, or from stdin with -"),
                });
            }
        }
        flags
    }
}

fn users(kinds: &[&Kind], option: OptionSpec) -> Vec<&'static str> {
    let using = kinds
        .iter()
        .filter(|kind| kind.options().any(|other| other == option));
    using.map(|kind| kind.name).collect()
}

/// Has one sentence for each meaning that the kinds give to the option.
fn help(kinds: &[&Kind], name: &str) -> String {
    let mut sentences = Vec::new();
    for option in kinds
        .iter()
        .flat_map(|kind| kind.options())
        .filter(|option| option.name == name)
    {
        let users = users(kinds, option);
        let mut sentence = option.help.to_owned();
        if users.len() < kinds.len() {
            sentence = format!("{}: {sentence}", users.join(", "));
        }
        if let Some(default) = option.default {
            sentence = format!("{sentence} [initially: {default}]");
        }
        if !sentences.contains(&sentence) {
            sentences.push(sentence);
        }
    }
    sentences.join(". ")
}

impl Flag {
    fn into_arg(self) -> Arg {
        let arg = Arg::new(self.long.clone())
            .long(self.long)
            .help(self.help)
            .help_heading(HEADING);
        match self.input {
            Input::Text => arg.value_name("VALUE"),
            Input::List => arg.value_name("VALUE").action(ArgAction::Append),
            Input::File => arg.value_name("FILE"),
            Input::Switch => arg
                .value_name("BOOL")
                .num_args(0..=1)
                .default_missing_value("true"),
        }
    }
}

impl<const IS_SINK: bool> Args for OptionFlags<IS_SINK> {
    fn augment_args(command: Command) -> Command {
        command.args(Self::flags().into_iter().map(Flag::into_arg))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const IS_SINK: bool> FromArgMatches for OptionFlags<IS_SINK> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut given = Vec::new();
        for flag in Self::flags() {
            if let Some(values) = matches.get_many::<String>(&flag.long) {
                given.push((flag, values.cloned().map(Secret::new).collect()));
            }
        }
        Ok(Self(given))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
