//! Hashes of passwords: ours, and those that were imported from other products.
//!
//! | text | hash |
//! | --- | --- |
//! | `$argon2id$…` | ours and that of mosquitto 2.1, in the PHC string format |
//! | `$6$SALT$DIGEST` | mosquitto and VerneMQ: SHA-512 of the password and the salt |
//! | `$7$ROUNDS$SALT$DIGEST` | mosquitto: PBKDF2 with SHA-512 |
//! | `$2a$…`, `$2b$…`, `$2y$…` | bcrypt |
//! | `$NAME$prefix$SALT$DIGEST`, `$NAME$suffix$…` | `md5`, `sha1`, `sha256` or `sha512` |
//! | `$pbkdf2-NAME$ROUNDS$SALT$DIGEST` | `sha1`, `sha256`, `sha384` or `sha512` |
//!
//! Salts and digests are in Base64 with padding. `prefix` and `suffix` are the place of the salt,
//! which may be empty.

use std::fmt;
use std::hint::black_box;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use argon2::password_hash::PasswordHasher as _;
use argon2::{Algorithm, Argon2, Block, Params, Version};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use md5::{Digest as _, Md5};
use ring::{digest, pbkdf2};
use subtle::ConstantTimeEq as _;

/// Beginning of our hashes.
const OURS: &str = "$argon2id$";
const HASH_BYTES_MAX: usize = 512;
/// With a shorter digest, a wrong password could match by chance.
const DIGEST_BYTES_MIN: usize = 16;
const ARGON2_DIGEST_BYTES: RangeInclusive<usize> = 10..=64;
/// The limits of cost keep one verification below about a second.
const ARGON2_MEMORY_KIB_MAX: u32 = 64 * 1024;
const ARGON2_PASSES_MAX: u32 = 10;
const ARGON2_LANES_MAX: u32 = 16;
const BCRYPT_COST_MIN: u32 = 4;
const BCRYPT_COST_MAX: u32 = 12;
/// Counts all blocks of the digest, as each of them takes all rounds.
const PBKDF2_ROUNDS_MAX: u64 = 1_000_000;

const UNKNOWN: &str = "the hash has no known format; create one with `meridian user add`";
const DAMAGED: &str = "the hash is incomplete or damaged";

/// The length that a new password of a user with a role must have.
pub const ROLE_CHARS_MIN: usize = 8;

/// Whether a password is too short for a user with a role.
#[must_use]
pub fn is_short(password: &str) -> bool {
    password.chars().count() < ROLE_CHARS_MIN
}

/// The error for a user with a role whose new password [`is_short`].
#[must_use]
pub fn short_refusal(user: &str) -> String {
    format!(
        "user {user} has a role, and needs a password with at least {ROLE_CHARS_MIN} characters"
    )
}

/// Hashes `password` with argon2id and a new salt. Blocks for some hundredths of a second.
///
/// # Errors
/// The password is empty, or the system gives no random bytes.
pub fn hash(password: &[u8]) -> Result<String, String> {
    if password.is_empty() {
        return Err("an empty password is refused: enter at least one character".to_owned());
    }
    let hash = Argon2::default().hash_password(password);
    Ok(hash.map_err(|error| error.to_string())?.to_string())
}

/// Whether `hash` should be replaced when its password is known: it has the format of another
/// product, or is one of argon2id that costs less than ours.
#[must_use]
pub fn is_foreign(hash: &str) -> bool {
    let cost = |params: Params| u64::from(params.m_cost()) * u64::from(params.t_cost());
    let is_cheaper = |parsed: Argon2Hash| cost(parsed.params) < cost(Params::DEFAULT);
    !hash.starts_with(OURS) || Argon2Hash::parse(hash).is_some_and(is_cheaper)
}

/// Checks that `hash` has a known format, and that its cost is within the limits.
///
/// # Errors
/// Says what is wrong, and quotes nothing of the hash.
pub fn check_hash(hash: &str) -> Result<(), String> {
    if !hash.starts_with(OURS) {
        return ForeignHash::parse(hash).map(|_| ());
    }
    let Argon2Hash { params, digest, .. } = Argon2Hash::parse(hash).ok_or(DAMAGED)?;
    if digest.len() < DIGEST_BYTES_MIN {
        return Err(DAMAGED.to_owned());
    }
    if params.m_cost() > ARGON2_MEMORY_KIB_MAX
        || params.t_cost() > ARGON2_PASSES_MAX
        || params.p_cost() > ARGON2_LANES_MAX
    {
        return Err(format!(
            "the hash costs too much; the limits of argon2id are m={ARGON2_MEMORY_KIB_MAX}, t={ARGON2_PASSES_MAX} and p={ARGON2_LANES_MAX}"
        ));
    }
    Ok(())
}

/// The working memory of argon2id. New pages from the system cost almost as much as the hash, so
/// verifications in a row share them.
#[derive(Default)]
pub(crate) struct HashMemory(Vec<Block>);

impl HashMemory {
    /// Hashes `password` into `digest`. Returns false if that is impossible.
    fn hash(
        &mut self,
        argon2: &Argon2<'_>,
        password: &[u8],
        salt: &[u8],
        digest: &mut [u8],
    ) -> bool {
        let count = argon2.params().block_count().max(self.0.len());
        // A hash in a users file may ask for more memory than the machine has.
        if self.0.try_reserve_exact(count - self.0.len()).is_err() {
            return false;
        }
        self.0.resize(count, Block::default());
        (argon2.hash_password_into_with_memory(password, salt, digest, &mut self.0)).is_ok()
    }
}

/// The blocks would allow fast guessing of the last password.
impl fmt::Debug for HashMemory {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} KiB", self.0.len())
    }
}

/// Whether `password` is that of `hash`. An empty password is always wrong. Blocks.
///
/// A wrong password for a foreign hash costs at least as much as one for ours, so a cheap hash does
/// not let a client guess faster. The same holds for a text that is no hash: an empty `hash` is
/// the check for an unknown user.
#[must_use]
pub(crate) fn verify(hash: &str, password: &[u8], memory: &mut HashMemory) -> bool {
    let matches = if hash.starts_with(OURS) {
        // Without the limits of `check_hash`: a users file may have hashes of any cost.
        Argon2Hash::parse(hash).is_some_and(|hash| hash.matches(password, memory))
    } else {
        ForeignHash::parse(hash).is_ok_and(|hash| hash.matches(password))
    };
    let is_right = matches && !password.is_empty();
    if !is_right && is_foreign(hash) {
        let mut output = [0; Params::DEFAULT_OUTPUT_LEN];
        let spent = memory.hash(&Argon2::default(), password, &[0; 16], &mut output);
        black_box((spent, output));
    }
    is_right
}

/// A hash of argon2id. The library parses salts of up to 48 bytes, and mosquitto writes 64.
struct Argon2Hash {
    version: Version,
    params: Params,
    salt: Vec<u8>,
    digest: Vec<u8>,
}

impl Argon2Hash {
    fn parse(hash: &str) -> Option<Self> {
        let parts: Vec<&str> = hash.strip_prefix(OURS)?.splitn(5, '$').collect();
        let (version, params, salt, digest) = match parts[..] {
            ["v=19", params, salt, digest] | [params, salt, digest] => {
                (Version::V0x13, params, salt, digest)
            }
            ["v=16", params, salt, digest] => (Version::V0x10, params, salt, digest),
            _ => return None,
        };
        let parsed = Argon2Hash {
            version,
            params: params.parse().ok()?,
            salt: STANDARD_NO_PAD.decode(salt).ok()?,
            digest: STANDARD_NO_PAD.decode(digest).ok()?,
        };
        let has_valid_sizes = hash.len() <= HASH_BYTES_MAX
            && parsed.salt.len() >= argon2::MIN_SALT_LEN
            && ARGON2_DIGEST_BYTES.contains(&parsed.digest.len());
        has_valid_sizes.then_some(parsed)
    }

    /// Compares in constant time.
    fn matches(self, password: &[u8], memory: &mut HashMemory) -> bool {
        let mut digest = vec![0; self.digest.len()];
        let argon2 = Argon2::new(Algorithm::Argon2id, self.version, self.params);
        let is_hashed = memory.hash(&argon2, password, &self.salt, &mut digest);
        is_hashed && bool::from(digest.as_slice().ct_eq(&self.digest))
    }
}

/// A hash of another product, within the limits of cost.
enum ForeignHash<'a> {
    Bcrypt(&'a str),
    Salted {
        function: DigestFunction,
        is_salt_first: bool,
        salt: Vec<u8>,
        digest: Vec<u8>,
    },
    Pbkdf2 {
        algorithm: pbkdf2::Algorithm,
        rounds: NonZeroU32,
        salt: Vec<u8>,
        digest: Vec<u8>,
    },
}

#[derive(Clone, Copy)]
enum DigestFunction {
    Md5,
    Sha(&'static digest::Algorithm),
}

impl DigestFunction {
    fn of(self, data: &[u8]) -> Vec<u8> {
        match self {
            DigestFunction::Md5 => Md5::digest(data).to_vec(),
            DigestFunction::Sha(algorithm) => digest::digest(algorithm, data).as_ref().to_vec(),
        }
    }
}

impl<'a> ForeignHash<'a> {
    fn parse(hash: &'a str) -> Result<Self, String> {
        if hash.len() > HASH_BYTES_MAX {
            return Err(format!("the hash has more than {HASH_BYTES_MAX} bytes"));
        }
        let parts: Vec<&str> = hash.split('$').collect();
        match parts[..] {
            ["", "2a" | "2b" | "2y", _, _] => Self::bcrypt(hash),
            ["", "6", salt, digest] => Self::salted("sha512", false, salt, digest),
            ["", "7", rounds, salt, digest] => Self::pbkdf2("sha512", rounds, salt, digest),
            ["", name, place @ ("prefix" | "suffix"), salt, digest] => {
                Self::salted(name, place == "prefix", salt, digest)
            }
            ["", name, rounds, salt, digest] => {
                let name = name.strip_prefix("pbkdf2-").ok_or(UNKNOWN)?;
                Self::pbkdf2(name, rounds, salt, digest)
            }
            _ => Err(UNKNOWN.to_owned()),
        }
    }

    fn bcrypt(hash: &'a str) -> Result<Self, String> {
        let parts: bcrypt::HashParts = hash.parse().map_err(|_| DAMAGED)?;
        if !(BCRYPT_COST_MIN..=BCRYPT_COST_MAX).contains(&parts.get_cost()) {
            return Err(format!(
                "the cost of a bcrypt hash must be from {BCRYPT_COST_MIN} to {BCRYPT_COST_MAX}"
            ));
        }
        Ok(ForeignHash::Bcrypt(hash))
    }

    fn salted(name: &str, is_salt_first: bool, salt: &str, digest: &str) -> Result<Self, String> {
        let function = match name {
            "md5" => DigestFunction::Md5,
            "sha1" => DigestFunction::Sha(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            "sha256" => DigestFunction::Sha(&digest::SHA256),
            "sha512" => DigestFunction::Sha(&digest::SHA512),
            _ => return Err(UNKNOWN.to_owned()),
        };
        let (salt, digest) = (decoded(salt)?, decoded(digest)?);
        if digest.len() != function.of(&[]).len() {
            return Err(format!("the hash does not have the length of {name}"));
        }
        Ok(ForeignHash::Salted {
            function,
            is_salt_first,
            salt,
            digest,
        })
    }

    fn pbkdf2(name: &str, rounds: &str, salt: &str, digest: &str) -> Result<Self, String> {
        let (algorithm, block_bytes) = match name {
            "sha1" => (pbkdf2::PBKDF2_HMAC_SHA1, 20),
            "sha256" => (pbkdf2::PBKDF2_HMAC_SHA256, 32),
            "sha384" => (pbkdf2::PBKDF2_HMAC_SHA384, 48),
            "sha512" => (pbkdf2::PBKDF2_HMAC_SHA512, 64),
            _ => return Err(UNKNOWN.to_owned()),
        };
        let rounds: NonZeroU32 = rounds.parse().map_err(|_| DAMAGED)?;
        let (salt, digest) = (decoded(salt)?, decoded(digest)?);
        if digest.len() < DIGEST_BYTES_MIN {
            return Err(format!(
                "the digest of the hash has fewer than {DIGEST_BYTES_MIN} bytes"
            ));
        }
        let blocks = digest.len().div_ceil(block_bytes) as u64;
        if u64::from(rounds.get()) * blocks > PBKDF2_ROUNDS_MAX {
            return Err(format!(
                "the hash costs too much; the limit of PBKDF2 is {PBKDF2_ROUNDS_MAX} rounds"
            ));
        }
        Ok(ForeignHash::Pbkdf2 {
            algorithm,
            rounds,
            salt,
            digest,
        })
    }

    /// Compares in constant time.
    fn matches(&self, password: &[u8]) -> bool {
        match self {
            ForeignHash::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            ForeignHash::Salted {
                function,
                is_salt_first,
                salt,
                digest,
            } => {
                let data = match is_salt_first {
                    true => [salt.as_slice(), password].concat(),
                    false => [password, salt.as_slice()].concat(),
                };
                function
                    .of(&data)
                    .as_slice()
                    .ct_eq(digest.as_slice())
                    .into()
            }
            ForeignHash::Pbkdf2 {
                algorithm,
                rounds,
                salt,
                digest,
            } => pbkdf2::verify(*algorithm, *rounds, salt, password, digest).is_ok(),
        }
    }
}

fn decoded(text: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(text).map_err(|_| DAMAGED.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Published vectors, each with its password.
    const VECTORS: [(&str, &str); 5] = [
        // RFC 1321 §A.5 and FIPS 180-2: "abc", here split into a salt and a password.
        ("$md5$prefix$YQ==$kAFQmDzST7DWlj99KOF/cg==", "bc"),
        ("$sha1$suffix$Yw==$qZk+NkcGgWq6PiVxeFDCbJzQ2J0=", "ab"),
        (
            "$sha256$prefix$$ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=",
            "abc",
        ),
        // RFC 6070.
        (
            "$pbkdf2-sha1$4096$c2FsdA==$SwB5AbdlSJq+rUnZJvch0GWkKcE=",
            "password",
        ),
        // Openwall's crypt_blowfish.
        (
            "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW",
            "U*U",
        ),
    ];

    fn verify(hash: &str, password: &[u8]) -> bool {
        super::verify(hash, password, &mut HashMemory::default())
    }

    #[test]
    fn used_memory_of_any_size_changes_no_result() {
        let mut memory = HashMemory::default();
        for (kib, lanes) in [(16, 1), (64, 2), (32, 1)] {
            let argon2 = Argon2::from(Params::new(kib, 2, lanes, None).unwrap());
            let hash = argon2.hash_password(b"secret").unwrap().to_string();
            for (password, is_right) in [(b"secret", true), (b"secreT", false), (b"secret", true)] {
                let parsed = Argon2Hash::parse(&hash).unwrap();
                assert_eq!(parsed.matches(password, &mut memory), is_right, "{hash}");
            }
        }
    }

    #[test]
    fn a_foreign_hash_accepts_only_its_password() {
        for (hash, password) in VECTORS {
            assert_eq!(check_hash(hash), Ok(()), "{hash}");
            assert!(
                is_foreign(hash) && verify(hash, password.as_bytes()),
                "{hash}"
            );
            assert!(!verify(hash, b"wrong"), "{hash}");
        }
    }

    #[test]
    fn our_hash_accepts_only_its_password() {
        let ours = hash(b"secret").unwrap();
        assert_eq!(check_hash(&ours), Ok(()));
        assert!(!is_foreign(&ours) && verify(&ours, b"secret") && !verify(&ours, b"wrong"));
    }

    #[test]
    fn a_cheaper_hash_of_argon2id_is_foreign() {
        let cheap = hash(b"secret").unwrap().replace("m=19456", "m=8");
        assert!(is_foreign(&cheap) && check_hash(&cheap).is_ok());
    }

    #[test]
    fn an_empty_password_is_always_wrong() {
        assert!(hash(b"").is_err());
        assert!(!verify("$md5$prefix$$1B2M2Y8AsgTpgAmY7PhCfg==", b""));
        assert!(!verify("", b""));
    }

    #[test]
    fn hashes_that_are_damaged_or_cost_too_much_are_refused_without_being_quoted() {
        let digest = "AAAAAAAAAAAAAAAAAAAAAA==";
        for hash in [
            "AAAA".to_owned(),
            "$6$AAAA$".to_owned(),
            "$7$101$AAAA$AAAA".to_owned(),
            format!("$6$AAAA${digest}"),
            format!("$7$0$AAAA${digest}"),
            format!("$7$1000001$AAAA${digest}"),
            format!("$md4$prefix$AAAA${digest}"),
            VECTORS[4].0.replace("$05$", "$13$"),
            "$argon2id$AAAA".to_owned(),
            "$argon2id$v=19$m=1048576,t=2,p=1$AAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAA".to_owned(),
        ] {
            let error = check_hash(&hash).unwrap_err();
            assert!(!error.contains("AAAA"), "{error}");
        }
    }
}
