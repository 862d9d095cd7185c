//! Alters any part of a certificate or of its authority at random, and signs it again.
//! `ZNODEFS_SEED` chooses other alterations.

use der::Encode;
use fastrand::Rng;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::KeyUsagePurpose::{DigitalSignature, KeyCertSign};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair, SanType,
    SigningKey,
};

use super::{Side, compare, new_key};
use crate::tls::subject::elements;

const ROUNDS: usize = 4000;
const SEQUENCE: u8 = 0x30;
const CONSTRUCTED: u8 = 0x20;
const OCTET_STRING: u8 = 4;
const BIT_STRING: u8 = 3;
const TAGS: [u8; 18] =
    [1, 2, 3, 4, 5, 6, 12, 19, 20, 22, 24, 30, 0x30, 0x31, 0x80, 0x87, 0xa0, 0xa4];

/// The positions of signed fields.
const ALGORITHM: usize = 2;
const ISSUER: usize = 3;
const SUBJECT: usize = 5;

/// A DER value. Its contents are the parts, followed by the bytes.
#[derive(Clone, Debug)]
struct Value {
    tag: u8,
    parts: Vec<Value>,
    bytes: Vec<u8>,
}

impl Value {
    fn plain(tag: u8, bytes: &[u8]) -> Value {
        Value { tag, parts: Vec::new(), bytes: bytes.into() }
    }

    fn decode_all(encoded: &[u8]) -> Option<Vec<Value>> {
        let decode = |value: der::AnyRef<'_>| {
            let tag = value.to_der().unwrap()[0];
            let is_nested = tag & CONSTRUCTED != 0 || tag == OCTET_STRING;
            match is_nested.then(|| Value::decode_all(value.value())).flatten() {
                Some(parts) => Value { tag, parts, bytes: Vec::new() },
                None => Value::plain(tag, value.value()),
            }
        };
        Some(elements(encoded).ok()?.into_iter().map(decode).collect())
    }

    fn encode(&self) -> Vec<u8> {
        let parts = self.parts.iter().flat_map(Value::encode);
        let contents: Vec<u8> = parts.chain(self.bytes.clone()).collect();
        let length = der::Length::try_from(contents.len()).unwrap().to_der().unwrap();
        [vec![self.tag], length, contents].concat()
    }

    /// Returns the positions that lead to each value inside. Leaves out the point of the key, which
    /// the signature of a handshake proves.
    fn places(&self) -> Vec<Vec<usize>> {
        let mut places = vec![Vec::new()];
        for (index, part) in self.parts.iter().enumerate().filter(|(_, it)| it.bytes.len() < 64) {
            places.extend(part.places().into_iter().map(|rest| [vec![index], rest].concat()));
        }
        places
    }

    fn pick(&mut self, random: &mut Rng) -> &mut Value {
        let place = random.choice(self.places()).unwrap();
        place.into_iter().fold(self, |value, index| &mut value.parts[index])
    }

    fn alter(&mut self, random: &mut Rng, other: Value) {
        let (part, byte) = (random.usize(..=self.parts.len()), random.usize(..=self.bytes.len()));
        match random.u8(..9) {
            0 => self.tag = random.choice(TAGS).unwrap(),
            1 => *self = other,
            2 => self.bytes.insert(byte, random.choice([0, b' ', 0x80, 0xff]).unwrap()),
            3 => self.bytes.truncate(byte),
            _ if byte < self.bytes.len() => self.bytes[byte] ^= 1 << random.u8(..8),
            4 => self.parts.insert(part, other),
            5 if part < self.parts.len() => drop(self.parts.remove(part)),
            6 if part < self.parts.len() => self.parts.push(self.parts[part].clone()),
            // Makes an extension critical.
            _ => self.parts.insert(part.min(1), Value::plain(1, &[0xff])),
        }
    }

    fn signed(&self, key: &KeyPair) -> Vec<u8> {
        let signature = [vec![0], key.sign(&self.encode()).unwrap()].concat();
        let algorithm = self.parts.get(ALGORITHM).unwrap_or(self).clone();
        let parts = vec![self.clone(), algorithm, Value::plain(BIT_STRING, &signature)];
        Value { tag: SEQUENCE, parts, bytes: Vec::new() }.encode()
    }
}

/// Returns the signed fields of an authority and of a replica, like those of `znode ensemble`.
fn originals(key: &KeyPair) -> [Value; 2] {
    let named = |name: &str, hosts: Vec<String>| {
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(4711.into());
        params.key_identifier_method = KeyIdMethod::PreSpecified(name.into());
        params.use_authority_key_identifier_extension = true;
        params
    };
    let mut authority = named("the authority", Vec::new());
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyCertSign];
    let mut holder = named("zk1", vec!["zk1".into(), "10.0.0.1".into()]);
    holder.subject_alt_names.push(SanType::URI("znodefs:role:replica".try_into().unwrap()));
    holder.is_ca = IsCa::ExplicitNoCa;
    holder.key_usages = vec![DigitalSignature];
    holder.extended_key_usages = vec![ClientAuth, ServerAuth];
    let trusted = authority.self_signed(key).unwrap();
    let holder = holder.signed_by(&new_key(), &Issuer::new(authority, key));
    [trusted, holder.unwrap()].map(|it| Value::decode_all(it.der()).unwrap()[0].parts[0].clone())
}

#[test]
fn the_fast_path_accepts_no_altered_certificate_that_openssl_rejects() {
    let seed = std::env::var("ZNODEFS_SEED").map_or(0, |seed| seed.parse().unwrap());
    let random = &mut Rng::with_seed(seed);
    let key = new_key();
    let originals = originals(&key);
    let (mut accepted, mut rejected) = (0, 0);
    for round in 0..ROUNDS {
        let mut pair = originals.clone();
        if round % 10 == 9 {
            pair[1].parts[SUBJECT] = pair[0].parts[SUBJECT].clone();
        }
        for _ in 0..random.usize(1..=2) {
            let other = pair[random.usize(..2)].pick(random).clone();
            pair[random.usize(..2)].pick(random).alter(random, other);
        }
        let [authority, holder] = &mut pair;
        if let Some((name, issuer)) = authority.parts.get(SUBJECT).zip(holder.parts.get_mut(ISSUER))
            && random.bool()
        {
            issuer.clone_from(name);
        }
        let [authority, holder] = pair.map(|fields| fields.signed(&key));
        let side = if random.bool() { Side::Client } else { Side::Server };
        let [short, long] = compare(&authority, &holder, side);
        assert!(long || !short, "seed {seed}, round {round}: {authority:02x?} {holder:02x?}");
        accepted += usize::from(short);
        rejected += usize::from(!long);
    }
    assert!(accepted > ROUNDS / 20 && rejected > ROUNDS / 20, "{accepted} {rejected}");
}
