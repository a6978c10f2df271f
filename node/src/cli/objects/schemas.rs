//! `quorate schema`: manages the Protobuf schemas that rules decode with.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use data_encoding::BASE64;
use indicatif::HumanBytes;
use quorate_admin::AdminClient;
use quorate_admin::api::{NewSchema, SchemaDetails, SchemaUpdate};
use serde_json::json;

use super::catalog::NameArgs;
use crate::cli::access::read_bytes;
use crate::cli::prompt::Consent;
use crate::terminal::{Failure, Output, Table};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum SchemaCommand {
    /// Create a schema from a Protobuf descriptor set
    Create(SchemaArgs),
    /// List schemas
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a schema's message types and sinks
    Show(NameArgs),
    /// Replace a schema; waiting messages keep the version that accepted them
    Update {
        #[command(flatten)]
        args: SchemaArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete a schema that no sink uses
    Delete(NameArgs),
}

#[derive(Debug, Args)]
pub(in crate::cli) struct SchemaArgs {
    #[command(flatten)]
    target: NameArgs,
    /// Output of `protoc --include_imports --descriptor_set_out`, or - for stdin
    file: PathBuf,
}

pub(in crate::cli) async fn run(
    client: AdminClient,
    command: SchemaCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        SchemaCommand::Create(SchemaArgs { target, file }) => {
            let request = NewSchema {
                name: target.name,
                descriptor_set: read_base64(&file)?,
            };
            let created = client.create_schema(&request).await?;
            output.outcome(
                target.json,
                &created,
                &format!("created schema {}", request.name),
            )
        }
        SchemaCommand::List { json } => {
            let schemas = client.list_schemas().await?;
            let table = Table::new(&schemas)
                .left("NAME", |schema| &schema.name)
                .right("VERSION", |schema| schema.version)
                .right("SIZE", |schema| HumanBytes(schema.bytes).to_string())
                .left("SINKS", |schema| list(&schema.sinks));
            output.list(json, &schemas, &table, "no schemas")
        }
        SchemaCommand::Show(target) => {
            let details = client.show_schema(&target.name).await?;
            output.details(target.json, &details, &describe(&details))
        }
        SchemaCommand::Update { args, consent } => {
            let name = &args.target.name;
            let request = SchemaUpdate {
                descriptor_set: read_base64(&args.file)?,
            };
            let send = async |client: &AdminClient| client.update_schema(name, &request).await;
            let updated = consent.request(&client, output, send).await?;
            let text = format!("schema {name} is at version {}", updated.schema.version);
            output.outcome(args.target.json, &updated, &text)
        }
        SchemaCommand::Delete(NameArgs { name, json }) => {
            client.delete_schema(&name).await?;
            output.outcome(
                json,
                &json!({ "name": name }),
                &format!("deleted schema {name}"),
            )
        }
    }
}

fn read_base64(file: &Path) -> Result<String, Failure> {
    Ok(BASE64.encode(&read_bytes(file)?))
}

fn describe(details: &SchemaDetails) -> Vec<(&'static str, String)> {
    let schema = &details.schema;
    vec![
        ("name", schema.name.clone()),
        ("version", schema.version.to_string()),
        ("created", schema.created.clone()),
        ("types", list(&details.message_types)),
        ("sinks", list(&schema.sinks)),
        ("earlier versions", list(&schema.earlier_versions)),
    ]
}

fn list(items: &[impl ToString]) -> String {
    if items.is_empty() {
        return String::from("-");
    }
    Vec::from_iter(items.iter().map(ToString::to_string)).join(", ")
}
