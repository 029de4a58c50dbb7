//! DescribeUserScramCredentials and AlterUserScramCredentials: the users that authenticate with a password (KIP-554).

use std::collections::BTreeMap;

use highwater_broker::requests::{DescribedCredential, DescribedUser};
use highwater_metadata::CredentialChange;
use highwater_security::{SCRAM_ITERATIONS_MAX, SCRAM_ITERATIONS_MIN, ScramCredential, ScramMechanism};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use super::admin_items::{ItemError, code_and_message};
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, blob, int8, int32, text};

pub(super) struct DescribeUserScramCredentials;

impl Handler for DescribeUserScramCredentials {
    type Request = DescribeUserScramCredentialsRequest;
    type Response = DescribeUserScramCredentialsResponse;
    const KEY: ApiKey = ApiKey::DescribeUserScramCredentials;
    const VERSIONS: (i16, i16) = (0, 0);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[array(&[text()])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code, results[error_code]);

    fn described_items(_: &Self::Request) -> usize {
        usize::MAX
    }

    async fn handle(call: &Call, request: Self::Request) -> Result<Self::Response, CloseConnection> {
        let users = call.listener.api.admin.describe_users(&call.caller()).await.map_err(ItemError::from);
        let (code, message) = code_and_message(&users);
        let users = users.unwrap_or_default();
        let results = match request.users.filter(|users| !users.is_empty()) {
            None => users.iter().map(describe).collect(),
            Some(_) if code != crate::error::NONE => Vec::new(),
            Some(named) => named.into_iter().map(|user| describe_named(&users, user.name)).collect(),
        };
        Ok(DescribeUserScramCredentialsResponse::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_results(results))
    }
}

fn describe(user: &DescribedUser) -> DescribeUserScramCredentialsResult {
    let info = |DescribedCredential { mechanism, iterations, .. }: &DescribedCredential| {
        let iterations = i32::try_from(*iterations).unwrap_or(i32::MAX);
        CredentialInfo::default().with_mechanism(mechanism.code()).with_iterations(iterations)
    };
    DescribeUserScramCredentialsResult::default()
        .with_error_message(None)
        .with_user(StrBytes::from_string(user.name.clone()))
        .with_credential_infos(user.credentials.iter().map(info).collect())
}

/// `users` are in the order of their names.
fn describe_named(users: &[DescribedUser], name: StrBytes) -> DescribeUserScramCredentialsResult {
    match users.binary_search_by_key(&name.as_str(), |user| &user.name) {
        Ok(index) => describe(&users[index]),
        Err(_) => DescribeUserScramCredentialsResult::default()
            .with_error_code(ResponseError::ResourceNotFound.code())
            .with_error_message(Some(StrBytes::from_string(format!("unknown user {name:?}"))))
            .with_user(name),
    }
}

pub(super) struct AlterUserScramCredentials;

impl Handler for AlterUserScramCredentials {
    type Request = AlterUserScramCredentialsRequest;
    type Response = AlterUserScramCredentialsResponse;
    const KEY: ApiKey = ApiKey::AlterUserScramCredentials;
    const VERSIONS: (i16, i16) = (0, 0);
    const LAYOUT: Layout =
        Layout { flexible: 0, fields: &[array(&[text(), int8()]), array(&[text(), int8(), int32(), blob(), blob()])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(results[error_code]);

    /// Changes users one after the other. Each user gets all of its changes, or none.
    async fn handle(call: &Call, request: Self::Request) -> Result<Self::Response, CloseConnection> {
        let mut users: BTreeMap<StrBytes, Result<Vec<CredentialChange>, ItemError>> = BTreeMap::new();
        let deletions =
            request.deletions.into_iter().map(|deletion| (deletion.name, decode_mechanism(deletion.mechanism), None));
        let upsertions = request.upsertions.iter().map(|upsertion| {
            let mechanism = decode_mechanism(upsertion.mechanism);
            (upsertion.name.clone(), mechanism, Some(upsertion))
        });
        for (name, mechanism, upsertion) in deletions.chain(upsertions) {
            let change = mechanism.and_then(|mechanism| {
                let credential = upsertion.map(|upsertion| decode_credential(mechanism, upsertion)).transpose()?;
                Ok(CredentialChange { user: name.to_string(), mechanism, credential })
            });
            let of_user = users.entry(name).or_insert_with(|| Ok(Vec::new()));
            match (&mut *of_user, change) {
                (Ok(changes), Ok(change)) if changes.iter().any(|other| other.mechanism == change.mechanism) => {
                    let message = format!("user {:?} has two changes for {}", change.user, change.mechanism);
                    *of_user = Err(ItemError::new(ResponseError::DuplicateResource, message));
                }
                (Ok(changes), Ok(change)) => changes.push(change),
                (Ok(_), Err(error)) => *of_user = Err(error),
                (Err(_), _) => {}
            }
        }
        let mut results = Vec::with_capacity(users.len());
        for (user, changes) in users {
            let altered = match changes {
                Ok(changes) => {
                    call.listener.api.admin.alter_credentials(&call.caller(), changes).await.map_err(ItemError::from)
                }
                Err(error) => Err(error),
            };
            let (code, message) = code_and_message(&altered);
            let result = AlterUserScramCredentialsResult::default().with_user(user);
            results.push(result.with_error_code(code).with_error_message(message));
        }
        Ok(AlterUserScramCredentialsResponse::default().with_results(results))
    }
}

fn decode_mechanism(code: i8) -> Result<ScramMechanism, ItemError> {
    let unsupported = |error: highwater_security::ScramMechanismError| {
        ItemError::new(ResponseError::UnsupportedSaslMechanism, error.to_string())
    };
    ScramMechanism::from_code(code).map_err(unsupported)
}

fn decode_credential(
    mechanism: ScramMechanism,
    upsertion: &ScramCredentialUpsertion,
) -> Result<ScramCredential, ItemError> {
    let unacceptable = |message: String| ItemError::new(ResponseError::UnacceptableCredential, message);
    let iterations = u32::try_from(upsertion.iterations).unwrap_or(0);
    if !(SCRAM_ITERATIONS_MIN..=SCRAM_ITERATIONS_MAX).contains(&iterations) {
        return Err(unacceptable(format!(
            "{} iterations; {SCRAM_ITERATIONS_MIN} to {SCRAM_ITERATIONS_MAX} are allowed",
            upsertion.iterations
        )));
    }
    if upsertion.name.is_empty() || upsertion.salt.is_empty() || upsertion.salted_password.is_empty() {
        return Err(unacceptable("a credential needs a user, a salt and a salted password".to_owned()));
    }
    Ok(ScramCredential::from_salted_password(mechanism, &upsertion.salted_password, &upsertion.salt, iterations))
}
