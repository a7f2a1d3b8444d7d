//! Reasons why a login is refused: a code for the client, and words for the operator.

use meridian_mqtt::reason::ReasonCode;

/// Why a login is refused. The words are for the log: they may tell more than the client may know.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The client has sent no credentials.
    #[error("the client has sent no user name, and auth.allow_anonymous is false")]
    Anonymous,
    /// There is nothing to compare a password with.
    #[error(
        "no password can be right, because auth.users_file is not set, and the cluster has no users"
    )]
    NoUsers,
    /// There is no such user.
    #[error("auth.users_file has no user of this name, and neither has the cluster")]
    UnknownUser,
    /// The password of a user is wrong.
    #[error("the password is not that of this user")]
    Password,
    /// The password is a token that is not valid.
    #[error("the token in the password is refused: {0}")]
    Token(String),
    /// The key of the token is not known, and its provider does not answer.
    #[error(
        "the key of the token (kid) is not known, and the identity provider's keys cannot be fetched"
    )]
    NoKeys,
    /// The token is valid for another client id only.
    #[error(
        "the credentials belong to another client id: the claim {claim} of the token is {bound:?}; if that is the name \
         of an OAuth application, set auth.jwt_client_id_claim to another claim"
    )]
    TokenOfOtherClient {
        /// Name of the claim.
        claim: String,
        /// Its value.
        bound: String,
    },
    /// The client id is not the name of the user.
    #[error(
        "the credentials belong to another client id: auth.bind_client_id requires the name of the user"
    )]
    ClientIdOfOtherUser,
    /// The token is of another user.
    #[error("the user name is not the subject of the token in the password")]
    OtherSubject,
    /// The token has expired.
    #[error("the token in the password has expired")]
    Expired,
    /// The credentials have changed meanwhile.
    #[error("the user, its password or its token was changed while it was verified")]
    Changed,
    /// The tenant of the user may not use the cluster.
    #[error("the tenant of the user is suspended or removed")]
    InactiveTenant,
    /// The operator's service refuses the client.
    #[error("the service of auth.http refuses the client")]
    Denied,
    /// The operator's service has allowed the client until a time that has passed.
    #[error("expire_at in the answer of the service of auth.http has passed")]
    ExpiredAnswer,
    /// The operator's service gave no valid answer.
    #[error("the service of auth.http gave no valid answer")]
    NoAnswer,
    /// The password was not verified in time.
    #[error("too many passwords were being verified until limits.connect_timeout")]
    Busy,
    /// The node may lack users or rules.
    #[error("this node has not caught up with the users and rules of the cluster yet")]
    NotCurrent,
}

impl LoginError {
    /// The code for CONNACK.
    #[must_use]
    pub fn reason(&self) -> ReasonCode {
        match self {
            LoginError::Anonymous
            | LoginError::Changed
            | LoginError::Denied
            | LoginError::InactiveTenant
            | LoginError::TokenOfOtherClient { .. }
            | LoginError::ClientIdOfOtherUser
            | LoginError::ExpiredAnswer => ReasonCode::NotAuthorized,
            LoginError::NoUsers
            | LoginError::UnknownUser
            | LoginError::Password
            | LoginError::Token(_)
            | LoginError::OtherSubject
            | LoginError::Expired => ReasonCode::BadUserNameOrPassword,
            LoginError::NoAnswer | LoginError::NoKeys | LoginError::NotCurrent => {
                ReasonCode::ServerUnavailable
            }
            LoginError::Busy => ReasonCode::ServerBusy,
        }
    }
}
