//! The clients of Google Cloud Storage and Azure Blob Storage.
//!
//! Only the variables in this file are read. The library would also take names such as
//! `AZURE_ENDPOINT`, which other programs use for other services.

use std::io;

use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};

use super::client::{Client, options_for};
use super::credentials::renewing;
use super::error::Service;
use crate::{Traffic, Variables};

const GOOGLE_VARIABLES: [(&str, GoogleConfigKey); 3] = [
    (
        "GOOGLE_APPLICATION_CREDENTIALS",
        GoogleConfigKey::ApplicationCredentials,
    ),
    (
        "GOOGLE_SERVICE_ACCOUNT_KEY",
        GoogleConfigKey::ServiceAccountKey,
    ),
    ("GOOGLE_BASE_URL", GoogleConfigKey::BaseUrl),
];

const AZURE_VARIABLES: [(&str, AzureConfigKey); 12] = [
    ("AZURE_STORAGE_ACCOUNT_NAME", AzureConfigKey::AccountName),
    ("AZURE_STORAGE_ACCOUNT", AzureConfigKey::AccountName),
    ("AZURE_STORAGE_ACCOUNT_KEY", AzureConfigKey::AccessKey),
    ("AZURE_STORAGE_KEY", AzureConfigKey::AccessKey),
    ("AZURE_STORAGE_SAS_TOKEN", AzureConfigKey::SasKey),
    ("AZURE_STORAGE_ENDPOINT", AzureConfigKey::Endpoint),
    ("AZURE_CLIENT_ID", AzureConfigKey::ClientId),
    ("AZURE_CLIENT_SECRET", AzureConfigKey::ClientSecret),
    ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId),
    ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost),
    (
        "AZURE_FEDERATED_TOKEN_FILE",
        AzureConfigKey::FederatedTokenFile,
    ),
    ("IDENTITY_ENDPOINT", AzureConfigKey::MsiEndpoint),
];

/// The library panics on a URL that it cannot parse.
fn check_url(service: Service, url: Option<&str>) -> io::Result<()> {
    let is_valid = |url: &str| {
        url.parse::<ankusa_net::types::Uri>()
            .is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")))
    };
    match url.is_none_or(is_valid) {
        true => Ok(()),
        false => Err(service.unusable("an endpoint is not an http or https URL")),
    }
}

pub(super) fn google(
    bucket: &str,
    variables: Variables<'_>,
    traffic: Traffic,
) -> io::Result<Client> {
    // Bulk deletes need the JSON API. An endpoint may have only the XML API, which all other requests use.
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true);
    for (name, key) in GOOGLE_VARIABLES {
        if let Some(value) = variables(name) {
            builder = builder.with_config(key, value.trim_end_matches('/'));
        }
    }
    let endpoint = builder.get_config_value(&GoogleConfigKey::BaseUrl);
    check_url(Service::Google, endpoint.as_deref())?;
    let builder = builder.with_client_options(options_for(endpoint.as_deref()));
    Client::start(
        Service::Google,
        format!("gs://{bucket}"),
        traffic,
        |connector, retry| {
            let builder = builder
                .clone()
                .with_http_connector(connector)
                .with_retry(retry);
            let credentials = renewing(builder.clone().build()?.credentials());
            builder.with_credentials(credentials).build()
        },
    )
}

fn from_connection_string(text: &str) -> MicrosoftAzureBuilder {
    let field = |name: &str| {
        let mut fields = text
            .split(';')
            .filter_map(|field| field.trim().split_once('='));
        fields.find_map(|(own, value)| own.eq_ignore_ascii_case(name).then_some(value))
    };
    let mut builder = MicrosoftAzureBuilder::new();
    if let Some((account, suffix)) = field("AccountName").zip(field("EndpointSuffix")) {
        builder = builder.with_endpoint(format!("https://{account}.blob.{suffix}"));
    }
    for (name, key) in [
        ("AccountName", AzureConfigKey::AccountName),
        ("AccountKey", AzureConfigKey::AccessKey),
        ("SharedAccessSignature", AzureConfigKey::SasKey),
        ("BlobEndpoint", AzureConfigKey::Endpoint),
    ] {
        if let Some(value) = field(name) {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

/// `location` is `CONTAINER` or `CONTAINER@ACCOUNT`.
pub(super) fn azure(
    location: &str,
    variables: Variables<'_>,
    traffic: Traffic,
) -> io::Result<Client> {
    let mut builder =
        from_connection_string(&variables("AZURE_STORAGE_CONNECTION_STRING").unwrap_or_default());
    for (name, key) in AZURE_VARIABLES {
        if let Some(value) = variables(name) {
            builder = builder.with_config(key, value.trim());
        }
    }
    let default_account = builder
        .get_config_value(&AzureConfigKey::AccountName)
        .unwrap_or_default();
    let (container, account) = location
        .split_once('@')
        .unwrap_or((location, &default_account));
    if account.is_empty() || !account.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(Service::Azure.unusable(
            "no valid storage account is named; use az://CONTAINER@ACCOUNT, or set AZURE_STORAGE_ACCOUNT",
        ));
    }
    for key in [
        AzureConfigKey::Endpoint,
        AzureConfigKey::AuthorityHost,
        AzureConfigKey::MsiEndpoint,
    ] {
        check_url(Service::Azure, builder.get_config_value(&key).as_deref())?;
    }
    let options = options_for(
        builder
            .get_config_value(&AzureConfigKey::Endpoint)
            .as_deref(),
    );
    let builder = builder
        .with_account(account)
        .with_container_name(container)
        .with_client_options(options);
    Client::start(
        Service::Azure,
        format!("az://{container}@{account}"),
        traffic,
        |connector, retry| {
            let builder = builder
                .clone()
                .with_http_connector(connector)
                .with_retry(retry);
            let credentials = renewing(builder.clone().build()?.credentials());
            builder.with_credentials(credentials).build()
        },
    )
}
