//! The SASL mechanism DIGEST-MD5 (RFC 2831) with ZooKeeper's parameters, for both sides. No I/O:
//! nonces are inputs.
//!
//! The server sends a [`challenge`], the client answers with [`respond`], and [`verify`] gives the
//! user and the proof that the server knows the password as well, which [`ServerProof`] checks.
//! Only `qop=auth` is offered: the exchange protects the password, not the connection.

use md5::{Digest, Md5};
use subtle::ConstantTimeEq;

/// The realm and host of all ZooKeeper servers.
const REALM: &str = "zk-sasl-md5";
const URI: &str = "zookeeper/zk-sasl-md5";
/// The RFC allows 2048 bytes for a challenge and 4096 for a response.
pub const TOKEN_LENGTH_MAX: usize = 4096;
/// A response belongs to one challenge, so the client's counter stays at 1.
const COUNT: &str = "00000001";

/// The reason to reject a token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DigestMd5Error {
    /// The token is longer than [`TOKEN_LENGTH_MAX`].
    #[error("token longer than {TOKEN_LENGTH_MAX} bytes")]
    TooLong,
    /// The token is not a list of directives.
    #[error("malformed token")]
    Malformed,
    /// A directive is missing or repeated, or has an unexpected value.
    #[error("missing or invalid directive '{0}'")]
    Directive(&'static str),
    /// The response is for another challenge.
    #[error("response to another challenge")]
    OtherNonce,
    /// The user is unknown or the password is wrong.
    #[error("wrong user or password")]
    WrongPassword,
}

/// The directives of a token.
struct Directives(Vec<(String, Vec<u8>)>);

impl Directives {
    /// Parses `key=value,key="quoted value",…`.
    fn parse(token: &[u8]) -> Result<Directives, DigestMd5Error> {
        if token.len() > TOKEN_LENGTH_MAX {
            return Err(DigestMd5Error::TooLong);
        }
        let mut directives = Vec::new();
        let mut rest = token;
        loop {
            rest = rest.trim_ascii_start();
            let Some((first, tail)) = rest.split_first() else { return Ok(Directives(directives)) };
            // Lists may have empty elements.
            if *first == b',' {
                rest = tail;
                continue;
            }
            let end =
                rest.iter().position(|byte| *byte == b'=').ok_or(DigestMd5Error::Malformed)?;
            let key = rest[..end].trim_ascii().to_ascii_lowercase();
            let key = String::from_utf8(key).map_err(|_| DigestMd5Error::Malformed)?;
            let (value, tail) = value(rest[end + 1..].trim_ascii_start())?;
            directives.push((key, value));
            rest = tail.trim_ascii_start();
            if !matches!(rest.first(), None | Some(b',')) {
                return Err(DigestMd5Error::Malformed);
            }
        }
    }

    /// Returns the value of a directive that may occur once.
    fn optional(&self, key: &'static str) -> Result<Option<&[u8]>, DigestMd5Error> {
        let mut values = self.0.iter().filter(|(name, _)| name == key);
        let value = values.next().map(|(_, value)| value.as_slice());
        match values.next() {
            None => Ok(value),
            Some(_) => Err(DigestMd5Error::Directive(key)),
        }
    }

    fn required(&self, key: &'static str) -> Result<&[u8], DigestMd5Error> {
        self.optional(key)?.ok_or(DigestMd5Error::Directive(key))
    }

    fn expect(&self, key: &'static str, expected: &str) -> Result<(), DigestMd5Error> {
        let is_expected = self.required(key)?.eq_ignore_ascii_case(expected.as_bytes());
        if is_expected { Ok(()) } else { Err(DigestMd5Error::Directive(key)) }
    }

    /// Returns a text in the character set of the token.
    fn text(&self, key: &'static str) -> Result<String, DigestMd5Error> {
        let value = self.required(key)?;
        match self.optional("charset")? {
            Some(_) => {
                self.expect("charset", "utf-8")?;
                let text = String::from_utf8(value.to_vec());
                text.map_err(|_| DigestMd5Error::Directive(key))
            }
            None => Ok(value.iter().map(|byte| char::from(*byte)).collect()),
        }
    }
}

/// Splits a value, quoted or not, from the rest.
fn value(text: &[u8]) -> Result<(Vec<u8>, &[u8]), DigestMd5Error> {
    let Some(quoted) = text.strip_prefix(b"\"") else {
        let end = text.iter().position(|byte| *byte == b',').unwrap_or(text.len());
        return Ok((text[..end].trim_ascii_end().to_vec(), &text[end..]));
    };
    let mut value = Vec::new();
    let mut bytes = quoted.iter().enumerate();
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b'"' => return Ok((value, &quoted[index + 1..])),
            b'\\' => value.extend(bytes.next().map(|(_, escaped)| *escaped)),
            other => value.push(*other),
        }
    }
    Err(DigestMd5Error::Malformed)
}

fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// The inputs of a response.
struct Exchange<'a> {
    realm: &'a str,
    nonce: &'a [u8],
    client_nonce: &'a [u8],
    uri: &'a [u8],
    authorization_id: Option<&'a [u8]>,
}

impl Exchange<'_> {
    /// Returns the `response` of the client, or the `rspauth` of the server without the method.
    fn response(&self, user: &str, password: &str, method: &str) -> String {
        let secret = join(&[&hashed(user), &hashed(self.realm), &hashed(password)]);
        let secret = Md5::digest(secret);
        let mut session = join(&[secret.as_slice(), self.nonce, self.client_nonce]);
        if let Some(id) = self.authorization_id {
            session = join(&[&session, id]);
        }
        let session = hex::encode(Md5::digest(session));
        let request = hex::encode(Md5::digest(join(&[method.as_bytes(), self.uri])));
        let all = [
            session.as_bytes(),
            self.nonce,
            COUNT.as_bytes(),
            self.client_nonce,
            b"auth",
            request.as_bytes(),
        ];
        hex::encode(Md5::digest(join(&all)))
    }
}

const CLIENT: &str = "AUTHENTICATE";
const SERVER: &str = "";

/// Encodes a text for hashing: in ISO 8859-1 if possible, as the RFC demands.
fn hashed(text: &str) -> Vec<u8> {
    let latin: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
    latin.unwrap_or_else(|_| text.as_bytes().to_vec())
}

fn join(parts: &[&[u8]]) -> Vec<u8> {
    parts.join(&b':')
}

/// Returns the server's first token. Each connection needs a nonce of its own, of hexadecimal
/// digits.
pub fn challenge(nonce: &str) -> String {
    format!("realm=\"{REALM}\",nonce=\"{nonce}\",qop=\"auth\",charset=utf-8,algorithm=md5-sess")
}

/// A client that has proved its password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedUser {
    /// The name of the user.
    pub user: String,
    /// The server's last token.
    pub token: String,
}

/// Checks the client's response to the challenge with `nonce`. `password` finds the password of a
/// user. An unknown user takes as long as a wrong password.
pub fn verify<'p>(
    token: &[u8],
    nonce: &str,
    password: impl FnOnce(&str) -> Option<&'p str>,
) -> Result<VerifiedUser, DigestMd5Error> {
    let directives = Directives::parse(token)?;
    let user = directives.text("username")?;
    if directives.required("nonce")? != nonce.as_bytes() {
        return Err(DigestMd5Error::OtherNonce);
    }
    directives.expect("realm", REALM)?;
    directives.expect("digest-uri", URI)?;
    directives.expect("nc", COUNT)?;
    if directives.optional("qop")?.is_some() {
        directives.expect("qop", "auth")?;
    }
    let exchange = Exchange {
        realm: REALM,
        nonce: nonce.as_bytes(),
        client_nonce: directives.required("cnonce")?,
        uri: directives.required("digest-uri")?,
        authorization_id: directives.optional("authzid")?.filter(|id| !id.is_empty()),
    };
    let known = password(&user);
    let password = known.unwrap_or_default();
    let expected = exchange.response(&user, password, CLIENT);
    let is_right: bool = expected.as_bytes().ct_eq(directives.required("response")?).into();
    if !is_right || known.is_none() {
        return Err(DigestMd5Error::WrongPassword);
    }
    let token = format!("rspauth={}", exchange.response(&user, password, SERVER));
    Ok(VerifiedUser { user, token })
}

/// The token with which the server must answer a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerProof(String);

impl ServerProof {
    /// Returns whether the server knows the password.
    pub fn is_given_by(&self, token: &[u8]) -> bool {
        let directives = Directives::parse(token);
        let given = directives.as_ref().ok().and_then(|all| all.required("rspauth").ok());
        given.is_some_and(|given| given.ct_eq(self.0.as_bytes()).into())
    }
}

/// Answers a challenge: returns the client's token and the expected answer.
pub fn respond(
    challenge: &[u8],
    user: &str,
    password: &str,
    client_nonce: &str,
) -> Result<(String, ServerProof), DigestMd5Error> {
    let directives = Directives::parse(challenge)?;
    let realm = match directives.optional("realm")? {
        Some(_) => directives.text("realm")?,
        None => String::new(),
    };
    let exchange = Exchange {
        realm: &realm,
        nonce: directives.required("nonce")?,
        client_nonce: client_nonce.as_bytes(),
        uri: URI.as_bytes(),
        authorization_id: None,
    };
    let nonce = String::from_utf8(exchange.nonce.to_vec());
    let nonce = nonce.map_err(|_| DigestMd5Error::Directive("nonce"))?;
    let token = format!(
        "charset=utf-8,username={},realm={},nonce={},nc={COUNT},cnonce={},digest-uri=\"{URI}\",\
         response={},qop=auth",
        quote(user),
        quote(&realm),
        quote(&nonce),
        quote(client_nonce),
        exchange.response(user, password, CLIENT)
    );
    Ok((token, ServerProof(exchange.response(user, password, SERVER))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: &str = "00112233445566778899aabbccddeeff";

    fn users(user: &str) -> Option<&'static str> {
        match user {
            "bob" => Some("secret"),
            "jürgen" => Some("größe"),
            "жук" => Some("пароль"),
            _ => None,
        }
    }

    fn response(user: &str, password: &str) -> String {
        respond(challenge(NONCE).as_bytes(), user, password, "c").unwrap().0
    }

    /// The examples of RFC 2831, section 4.
    #[test]
    fn hashes_are_those_of_the_rfc() {
        for (uri, nonce, client_nonce, client, server) in [
            (
                "imap/elwood.innosoft.com",
                "OA6MG9tEQGm2hh",
                "OA6MHXh6VqTrRk",
                "d388dad90d4bbd760a152321f2143af7",
                "ea40f60335c427b5527b84dbabcdfffd",
            ),
            (
                "acap/elwood.innosoft.com",
                "OA9BSXrbuRhWay",
                "OA9BSuZWMSpW8m",
                "6084c6db3fede7352c551284490fd0fc",
                "2f0b3d7c3c2e486600ef710726aa2eae",
            ),
        ] {
            let exchange = Exchange {
                realm: "elwood.innosoft.com",
                nonce: nonce.as_bytes(),
                client_nonce: client_nonce.as_bytes(),
                uri: uri.as_bytes(),
                authorization_id: None,
            };
            assert_eq!(exchange.response("chris", "secret", CLIENT), client);
            assert_eq!(exchange.response("chris", "secret", SERVER), server);
        }
    }

    #[test]
    fn both_sides_prove_that_they_know_the_password() {
        for (user, password) in [("bob", "secret"), ("jürgen", "größe"), ("жук", "пароль")]
        {
            let (token, proof) =
                respond(challenge(NONCE).as_bytes(), user, password, "a\"b").unwrap();
            let verified = verify(token.as_bytes(), NONCE, users).unwrap();
            assert_eq!(verified.user, user);
            assert!(proof.is_given_by(verified.token.as_bytes()));
            assert!(!proof.is_given_by(b"rspauth=00") && !proof.is_given_by(b""));
        }
    }

    #[test]
    fn wrong_users_and_passwords_give_the_same_error() {
        for (user, password) in [("bob", "wrong"), ("eve", "secret"), ("eve", ""), ("", "")] {
            let failed = verify(response(user, password).as_bytes(), NONCE, users);
            assert_eq!(failed, Err(DigestMd5Error::WrongPassword), "{user}");
        }
    }

    #[test]
    fn a_response_is_good_for_one_challenge() {
        let token = response("bob", "secret");
        let replayed = verify(token.as_bytes(), "ffeeddccbbaa99887766554433221100", users);
        assert_eq!(replayed, Err(DigestMd5Error::OtherNonce));
    }

    #[test]
    fn an_authorization_id_is_part_of_the_hash() {
        // From a Java client, which sends the name of the user.
        let exchange = Exchange {
            realm: REALM,
            nonce: NONCE.as_bytes(),
            client_nonce: b"c",
            uri: URI.as_bytes(),
            authorization_id: Some(b"bob"),
        };
        let hash = exchange.response("bob", "secret", CLIENT);
        let token = format!(
            "username=\"bob\",realm=\"{REALM}\",nonce=\"{NONCE}\",cnonce=\"c\",nc={COUNT},\
             qop=auth,digest-uri=\"{URI}\",response={hash},authzid=\"bob\""
        );
        assert_eq!(verify(token.as_bytes(), NONCE, users).unwrap().user, "bob");
        let without = token.replace(",authzid=\"bob\"", "");
        assert_eq!(verify(without.as_bytes(), NONCE, users), Err(DigestMd5Error::WrongPassword));
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        let good = response("bob", "secret");
        let changed = |from: &str, to: &str| good.replace(from, to);
        for (token, expected) in [
            (String::new(), DigestMd5Error::Directive("username")),
            ("username".into(), DigestMd5Error::Malformed),
            ("username=\"bob".into(), DigestMd5Error::Malformed),
            ("username=\"bob\\".into(), DigestMd5Error::Malformed),
            ("username=\"bob\"x".into(), DigestMd5Error::Malformed),
            ("x".repeat(TOKEN_LENGTH_MAX + 1), DigestMd5Error::TooLong),
            (format!("{good},username=\"eve\""), DigestMd5Error::Directive("username")),
            (changed("nc=00000001", "nc=00000002"), DigestMd5Error::Directive("nc")),
            (changed("qop=auth", "qop=auth-conf"), DigestMd5Error::Directive("qop")),
            (changed("zookeeper/", "imap/"), DigestMd5Error::Directive("digest-uri")),
            (changed("cnonce=", "other="), DigestMd5Error::Directive("cnonce")),
            (changed("utf-8", "utf-16"), DigestMd5Error::Directive("charset")),
        ] {
            assert_eq!(verify(token.as_bytes(), NONCE, users), Err(expected), "{token}");
        }
    }
}
