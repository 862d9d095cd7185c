//! Parses the keys about the authentication of clients into the draft.

use base64::prelude::{BASE64_STANDARD, Engine};
use znodefs_common::properties::Property;
use znodefs_core::scheme::Scheme;

use super::ConfigDraft;

const PACKAGE: &str = "org.apache.zookeeper.server.auth.";

/// ZooKeeper's classes for `authProvider.*` and their schemes.
static PROVIDERS: &[(&str, &str)] = &[
    ("DigestAuthenticationProvider", "digest"),
    ("EnsembleAuthenticationProvider", "ensemble"),
    ("IPAuthenticationProvider", "ip"),
    ("SASLAuthenticationProvider", "sasl"),
    ("X509AuthenticationProvider", "x509"),
];

pub(super) fn auth_provider(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    if property.value.is_empty() {
        return Ok(());
    }
    let class = property.value.strip_prefix(PACKAGE).unwrap_or_default();
    let known = PROVIDERS.iter().filter(|(_, scheme)| Scheme::find(scheme).is_some());
    let Some((_, scheme)) = known.clone().find(|(name, _)| *name == class) else {
        let names: Vec<String> = known.map(|(name, _)| format!("{PACKAGE}{name}")).collect();
        return Err(format!(
            "not supported; remove the line if clients do not use it, or choose one of {}",
            names.join(", ")
        ));
    };
    draft.authentication.providers = draft.authentication.providers.with(scheme);
    Ok(())
}

pub(super) fn digest_enabled(draft: &mut ConfigDraft, on: bool) {
    draft.authentication.digest_enabled = on;
}

pub(super) fn digest_algorithm(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    draft.config.authentication.digest_algorithm = property.value.parse()?;
    Ok(())
}

pub(super) fn super_digest(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    if !property.value.contains(':') {
        return Err("expected USER:BASE64(HASH(USER:PASSWORD))".into());
    }
    let hash = property.value.split_once(':').map_or("", |(_, hash)| hash);
    if BASE64_STANDARD.decode(hash).is_err() {
        let cause = super::values::stray_syntax(hash).unwrap_or("the hash is not in Base64");
        draft.warn(property, &format!("no password matches it: {cause}"));
    }
    draft.config.authentication.super_digest = Some(property.value.clone());
    Ok(())
}

pub(super) fn certificate_superuser(
    draft: &mut ConfigDraft,
    property: &Property,
) -> Result<(), String> {
    let subject = property.value.clone();
    draft.config.authentication.super_certificate = (!subject.is_empty()).then_some(subject);
    Ok(())
}

pub(super) fn ensemble_names(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    draft.config.authentication.ensemble_names = names(&property.value);
    draft.authentication.providers = draft.authentication.providers.with("ensemble");
    Ok(())
}

pub(super) fn enforced(draft: &mut ConfigDraft, on: bool) {
    draft.authentication.enforced = on;
}

pub(super) fn required(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    draft.authentication.required = names(&property.value);
    Ok(())
}

pub(super) fn requires_sasl(draft: &mut ConfigDraft, on: bool) {
    draft.authentication.requires_sasl = on;
}

pub(super) fn required_alone(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    let scheme = property.value.clone();
    draft.authentication.required_alone =
        (!matches!(scheme.as_str(), "" | "none")).then_some(scheme);
    Ok(())
}

pub(super) fn jaas_file(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    if property.value.is_empty() {
        return Err("expected a file".into());
    }
    // Java takes a URL as well.
    let path = property.value.strip_prefix("file:").unwrap_or(&property.value);
    let named_by = format!("{}: {}", property.place, property.key);
    draft.authentication.jaas = Some((path.into(), named_by));
    Ok(())
}

pub(super) fn jaas_section(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    draft.authentication.section = property.value.clone();
    Ok(())
}

pub(super) fn super_password(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    draft.authentication.super_password = Some(property.value.clone());
    Ok(())
}

pub(super) fn sasl_superuser(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    if !property.value.is_empty() {
        draft.config.authentication.sasl_superusers.push(property.value.clone());
    }
    Ok(())
}

pub(super) fn allow_failed_sasl(draft: &mut ConfigDraft, on: bool) {
    draft.config.authentication.allow_failed_sasl = on;
}

fn names(value: &str) -> Vec<String> {
    value.split(',').map(str::trim).filter(|name| !name.is_empty()).map(Into::into).collect()
}
