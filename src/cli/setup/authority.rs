//! Creates keys and signs certificates. No I/O; times are seconds since 1970.

use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::x509::extension::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAlternativeName,
    SubjectKeyIdentifier,
};
use openssl::x509::{GeneralNameRef, X509, X509Builder, X509Name};
use serde::{Deserialize, Serialize};
use znodefs_client::tls::certificate::SHORT_LIVED_MAX;
use znodefs_client::tls::{
    BACKDATING, groups_of, issuer_of, key_id, revocable, role_of, subject_of,
};
use znodefs_common::mount_report::SHORT_LIFETIME;
use znodefs_wire::role::revocation::{Revocable, generation_uri};
use znodefs_wire::role::rule::Group;
use znodefs_wire::role::{Role, SERVICE_PURPOSE};

use super::host_name::HostName;
use crate::cli::failure::Failure;

const AUTHORITY_LIFETIME: Duration = Duration::from_hours(50 * 365 * 24);

/// Returns the period of a certificate that is issued at `now`.
pub fn validity(now: i64, lifetime: Duration) -> Range<i64> {
    now - BACKDATING..now.saturating_add_unsigned(lifetime.as_secs())
}

/// Returns the certificate generation of a new CA's first hosts: the next second, in milliseconds.
/// Revocations written by 0.4 name no issuer, but their generations are earlier times, so none in a
/// restored backup matches these hosts.
pub fn first_generation(now: i64) -> u64 {
    now.unsigned_abs().saturating_add(1).saturating_mul(1000)
}

/// The private key and the certificate of a host, and what the certificate says.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Identity {
    pub name: HostName,
    pub role: Role,
    /// Sorted.
    pub groups: Vec<Group>,
    /// Further names of a replica, such as that of a load balancer.
    pub aliases: Vec<HostName>,
    /// The name by which servers know a revoked key.
    pub key_id: String,
    /// See [`znodefs_wire::role::revocation`].
    pub generation: u64,
    /// The name of the authority.
    pub issuer: String,
    pub validity: Range<i64>,
    pub pem: String,
}

impl Identity {
    fn parse(pem: String) -> Option<Identity> {
        let certificate = X509::from_pem(pem.as_bytes()).ok()?;
        let der = certificate.to_der().ok()?.into();
        let name: HostName = subject_of(&der)?.strip_prefix("CN=")?.parse().ok()?;
        let names = certificate.subject_alt_names()?;
        Some(Identity {
            aliases: names.iter().filter_map(host_name).filter(|alias| *alias != name).collect(),
            name,
            role: role_of(&der)?,
            groups: groups_of(&der),
            key_id: key_id(&der)?,
            generation: revocable(&der)?.generation(),
            issuer: issuer_of(&der)?,
            validity: seconds(certificate.not_before())?..seconds(certificate.not_after())?,
            pem,
        })
    }

    pub fn revocable(&self) -> Revocable {
        Revocable::new(self.key_id.clone(), self.name.subject(), self.generation)
    }

    /// Returns the time for which it was issued.
    fn lifetime(&self) -> Duration {
        Duration::from_secs(self.validity.end.abs_diff(self.validity.start + BACKDATING))
    }

    /// Returns whether this is the key of a service that is meant to end, as for one job.
    pub fn is_temporary(&self) -> bool {
        self.role == Role::Service && self.lifetime() <= SHORT_LIFETIME
    }

    /// Returns whether clients or `znode ensemble` would treat this key as one that is meant to end
    /// if it had this validity, although they do not now.
    pub fn becomes_short_lived(&self, validity: &Range<i64>) -> bool {
        let new = Identity { validity: validity.clone(), ..self.clone() };
        let verdicts = |it: &Identity| [it.lifetime() <= SHORT_LIVED_MAX, it.is_temporary()];
        verdicts(&new) != verdicts(self)
    }

    fn claims(&self) -> Claims<'_> {
        Claims {
            name: &self.name,
            role: self.role,
            groups: &self.groups,
            aliases: &self.aliases,
            generation: self.generation,
        }
    }

    /// Returns the certificate without the key.
    pub fn certificate_pem(&self) -> Result<String, ErrorStack> {
        X509::from_pem(self.pem.as_bytes())?.to_pem().map(text)
    }
}

impl TryFrom<String> for Identity {
    type Error = &'static str;

    fn try_from(pem: String) -> Result<Identity, &'static str> {
        Identity::parse(pem).ok_or("expected a certificate with a host and a role")
    }
}

impl From<Identity> for String {
    fn from(identity: Identity) -> String {
        identity.pem
    }
}

/// What a certificate says about its host.
pub struct Claims<'a> {
    pub name: &'a HostName,
    pub role: Role,
    pub groups: &'a [Group],
    /// Further names for `subjectAltName`. They are used only for a replica.
    pub aliases: &'a [HostName],
    pub generation: u64,
}

/// The certificate authority of one ensemble.
pub struct Authority {
    key: PKey<Private>,
    certificate: X509,
}

impl Authority {
    pub fn generate(now: i64) -> Result<Authority, ErrorStack> {
        let key = new_key()?;
        // With a name of its own, errors say "unknown authority" rather than "bad signature".
        let name = common_name(&format!("znodefs {}", random_number()?.to_hex_str()?))?;
        let mut builder = builder(&name, &key, validity(now, AUTHORITY_LIFETIME))?;
        builder.set_issuer_name(&name)?;
        builder.append_extension(BasicConstraints::new().critical().ca().pathlen(0).build()?)?;
        builder.append_extension(KeyUsage::new().critical().key_cert_sign().build()?)?;
        builder.sign(&key, MessageDigest::sha256())?;
        Ok(Authority { key, certificate: builder.build() })
    }

    /// Returns `None` unless the key is that of the certificate.
    pub fn from_pem(key: &str, certificate: &str) -> Option<Authority> {
        let key = PKey::private_key_from_pem(key.as_bytes()).ok()?;
        let certificate = X509::from_pem(certificate.as_bytes()).ok()?;
        certificate.public_key().ok()?.public_eq(&key).then_some(Authority { key, certificate })
    }

    pub fn key_pem(&self) -> Result<String, ErrorStack> {
        self.key.private_key_to_pem_pkcs8().map(text)
    }

    pub fn certificate_pem(&self) -> Result<String, ErrorStack> {
        self.certificate.to_pem().map(text)
    }

    /// Certifies a new key.
    pub fn issue(&self, claims: Claims<'_>, validity: Range<i64>) -> Result<Identity, Failure> {
        self.certify(&new_key()?, claims, validity)
    }

    /// Certifies the same key again, so that one revocation covers all certificates of a host.
    pub fn renew(&self, old: &Identity, mut validity: Range<i64>) -> Result<Identity, Failure> {
        // `join` knows the newer certificate by its start, also of two from the same second.
        if (validity.start..validity.start + BACKDATING).contains(&old.validity.start) {
            validity.start = old.validity.start + 1;
        }
        self.certify(&PKey::private_key_from_pem(old.pem.as_bytes())?, old.claims(), validity)
    }

    /// Issues a certificate with the role writer for the mounts on a replica or an administrator's
    /// host, which must not act as the superuser. It certifies the host's own key, so one
    /// revocation covers both. The result contains no private key.
    pub fn for_mounts(&self, host: &Identity) -> Result<Identity, Failure> {
        let key = PKey::private_key_from_pem(host.pem.as_bytes())?;
        let claims = Claims { role: Role::Writer, ..host.claims() };
        let writer = self.certify(&key, claims, host.validity.clone())?;
        Identity::try_from(writer.certificate_pem()?).map_err(Failure::failed)
    }

    fn certify(
        &self,
        key: &PKey<Private>,
        Claims { name, role, groups, aliases, generation }: Claims<'_>,
        validity: Range<i64>,
    ) -> Result<Identity, Failure> {
        let mut usage = ExtendedKeyUsage::new();
        if role == Role::Service {
            usage.critical().other(SERVICE_PURPOSE);
        } else {
            usage.client_auth();
        }
        let mut names = SubjectAlternativeName::new();
        names.uri(&role.uri());
        for group in groups {
            names.uri(&group.uri());
        }
        if generation > 0 {
            names.uri(&generation_uri(generation));
        }
        if role == Role::Replica {
            usage.server_auth();
            for name in std::iter::once(name).chain(aliases) {
                match name.address() {
                    Some(_) => names.ip(name.as_str()),
                    None => names.dns(name.as_str()),
                };
            }
        }
        let mut builder = builder(&common_name(name.as_str())?, key, validity)?;
        builder.set_issuer_name(self.certificate.subject_name())?;
        let context = builder.x509v3_context(Some(&self.certificate), None);
        let extensions = [
            BasicConstraints::new().critical().build()?,
            KeyUsage::new().critical().digital_signature().build()?,
            usage.build()?,
            names.build(&context)?,
            AuthorityKeyIdentifier::new().keyid(true).build(&context)?,
        ];
        extensions.into_iter().try_for_each(|extension| builder.append_extension(extension))?;
        builder.sign(&self.key, MessageDigest::sha256())?;
        let pem = [key.private_key_to_pem_pkcs8()?, builder.build().to_pem()?].concat();
        Identity::try_from(text(pem)).map_err(Failure::failed)
    }
}

impl From<ErrorStack> for Failure {
    fn from(error: ErrorStack) -> Failure {
        Failure::failed(format!("cannot create a certificate: {error}"))
    }
}

/// Starts a certificate with the fields that those of authorities and hosts share.
fn builder(
    subject: &X509Name,
    key: &PKey<Private>,
    validity: Range<i64>,
) -> Result<X509Builder, ErrorStack> {
    const VERSION_3: i32 = 2;
    let mut builder = X509::builder()?;
    builder.set_version(VERSION_3)?;
    builder.set_serial_number(&*random_number()?.to_asn1_integer()?)?;
    builder.set_subject_name(subject)?;
    builder.set_pubkey(key)?;
    builder.set_not_before(&*Asn1Time::from_unix(validity.start)?)?;
    builder.set_not_after(&*Asn1Time::from_unix(validity.end)?)?;
    let identifier = SubjectKeyIdentifier::new().build(&builder.x509v3_context(None, None))?;
    builder.append_extension(identifier)?;
    Ok(builder)
}

fn host_name(name: &GeneralNameRef) -> Option<HostName> {
    let Some(bytes) = name.ipaddress() else { return name.dnsname()?.parse().ok() };
    let version_4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = version_4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    address.ok()?.to_string().parse().ok()
}

fn new_key() -> Result<PKey<Private>, ErrorStack> {
    let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
    PKey::from_ec_key(EcKey::generate(&curve)?)
}

fn common_name(name: &str) -> Result<X509Name, ErrorStack> {
    let mut builder = X509Name::builder()?;
    builder.append_entry_by_nid(Nid::COMMONNAME, name)?;
    Ok(builder.build())
}

fn random_number() -> Result<BigNum, ErrorStack> {
    let mut number = BigNum::new()?;
    number.rand(127, MsbOption::ONE, false)?;
    Ok(number)
}

fn seconds(time: &Asn1TimeRef) -> Option<i64> {
    let span = Asn1Time::from_unix(0).ok()?.diff(time).ok()?;
    Some(i64::from(span.days) * 86_400 + i64::from(span.secs))
}

fn text(pem: Vec<u8>) -> String {
    String::from_utf8_lossy(&pem).into_owned()
}
