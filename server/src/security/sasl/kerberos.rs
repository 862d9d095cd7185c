//! The SASL mechanism GSSAPI (RFC 4752) with Kerberos, for servers. libgssapi checks tickets with
//! the keytab; this module adds the negotiation of SASL. Only authentication is offered, no
//! encryption.

use std::ffi::{CString, c_char};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use libgssapi::context::{SecurityContext, ServerCtx};
use libgssapi::credential::{Cred, CredUsage};
use libgssapi::name::Name;
use libgssapi::oid::{GSS_MECH_KRB5, GSS_NT_KRB5_PRINCIPAL, OidSet};
use znodefs_client::credential::open_private;

unsafe extern "C" {
    /// Sets the keytab of this process; part of MIT Kerberos.
    fn krb5_gss_register_acceptor_identity(keytab: *const c_char) -> u32;
}

/// The client must choose no security layer: a mask of layers and the maximum length of a message.
const NO_LAYER: [u8; 4] = [1, 0, 0, 0];

/// The key of the service.
pub(super) struct KerberosService {
    key: Cred,
    realm: String,
}

impl KerberosService {
    /// Loads the key of a principal, such as `zookeeper/host.example@EXAMPLE.COM`.
    pub(crate) fn load(keytab: &Path, principal: &str) -> Result<KerberosService, String> {
        // The library does not check who can read it.
        open_private(keytab).map_err(|reason| format!("keytab {}: {reason}", keytab.display()))?;
        let name =
            CString::new(keytab.as_os_str().as_bytes()).map_err(|error| error.to_string())?;
        // SAFETY: the text ends with a null byte, and the library copies it.
        let status = unsafe { krb5_gss_register_acceptor_identity(name.as_ptr()) };
        if status != 0 {
            return Err(format!("cannot use the keytab {}", keytab.display()));
        }
        let failed = |error: libgssapi::error::Error| {
            format!("cannot load the key of {principal} from {}: {error}", keytab.display())
        };
        let name = Name::new(principal.as_bytes(), Some(GSS_NT_KRB5_PRINCIPAL)).map_err(failed)?;
        let mechanisms = OidSet::singleton(GSS_MECH_KRB5).map_err(failed)?;
        let key = Cred::acquire(Some(&name), None, CredUsage::Accept, Some(&mechanisms));
        let key = key.map_err(failed)?;
        // The library adds the default realm if the configured principal has none.
        let full = key.name().and_then(|name| name.display_name()).map_err(failed)?;
        let realm = String::from_utf8_lossy(&full).rsplit('@').next().unwrap_or_default().into();
        Ok(KerberosService { key, realm })
    }

    /// Begins the exchange of a connection.
    pub(crate) fn begin(&self) -> KerberosExchange {
        KerberosExchange {
            context: ServerCtx::new(Some(self.key.clone())),
            realm: self.realm.clone(),
            step: KerberosStep::Ticket,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KerberosStep {
    /// The client sends its ticket.
    Ticket,
    /// The client confirms the server's answer to the ticket.
    Confirmation,
    /// The client chooses a security layer.
    Layer,
}

/// The exchange of one connection.
pub(crate) struct KerberosExchange {
    context: ServerCtx,
    /// The realm of the service.
    pub realm: String,
    step: KerberosStep,
}

/// The answer to a token.
pub(crate) enum KerberosAnswer {
    /// The next token for the client.
    Token(Vec<u8>),
    /// The client's principal.
    Done(String),
}

impl KerberosExchange {
    /// Takes the next token of the client.
    pub(crate) fn take(&mut self, token: &[u8]) -> Result<KerberosAnswer, String> {
        let failed = |error: libgssapi::error::Error| error.to_string();
        match self.step {
            KerberosStep::Ticket => {
                let answer = self.context.step(token, None).map_err(failed)?;
                if self.context.is_complete() {
                    self.step = KerberosStep::Confirmation;
                }
                match answer {
                    Some(answer) => Ok(KerberosAnswer::Token(answer.to_vec())),
                    None => self.offer_layer(),
                }
            }
            KerberosStep::Confirmation if token.is_empty() => self.offer_layer(),
            KerberosStep::Confirmation => Err("unexpected token".into()),
            KerberosStep::Layer => {
                let chosen = self.context.unwrap(token).map_err(failed)?;
                if chosen.len() < NO_LAYER.len() || chosen[0] != NO_LAYER[0] {
                    return Err("the client chose a security layer that was not offered".into());
                }
                let principal = self.context.source_name().and_then(|name| name.display_name());
                let principal = principal.map_err(failed)?;
                let principal = String::from_utf8(principal.to_vec());
                principal.map(KerberosAnswer::Done).map_err(|error| error.to_string())
            }
        }
    }

    fn offer_layer(&mut self) -> Result<KerberosAnswer, String> {
        self.step = KerberosStep::Layer;
        let offer = self.context.wrap(false, &NO_LAYER).map_err(|error| error.to_string())?;
        Ok(KerberosAnswer::Token(offer.to_vec()))
    }
}
