//! SaslHandshake and SaslAuthenticate: the client chooses how to authenticate, and authenticates.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::error::{self, Responder};
use crate::layout::{Layout, blob, text};

pub(super) struct SaslHandshake;

impl Handler for SaslHandshake {
    type Request = SaslHandshakeRequest;
    type Response = SaslHandshakeResponse;
    const KEY: ApiKey = ApiKey::SaslHandshake;
    const VERSIONS: (i16, i16) = (0, 1);
    const LAYOUT: Layout = Layout { flexible: Layout::NEVER_FLEXIBLE, fields: &[text()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(without throttle_time_ms: error_code);

    async fn handle(call: &Call, request: SaslHandshakeRequest) -> Result<SaslHandshakeResponse, CloseConnection> {
        let login = &call.client.login;
        let names = login.mechanisms().iter().map(|mechanism| StrBytes::from_static_str(mechanism.name())).collect();
        let code = if login.mechanisms().is_empty() {
            ResponseError::IllegalSaslState.code()
        } else if login.choose(&request.mechanism, call.version == 0) {
            error::NONE
        } else {
            call.listener.api.authentication.reject_mechanism(&request.mechanism, call.client.peer).await;
            ResponseError::UnsupportedSaslMechanism.code()
        };
        Ok(SaslHandshakeResponse::default().with_error_code(code).with_mechanisms(names))
    }
}

pub(super) struct SaslAuthenticate;

impl Handler for SaslAuthenticate {
    type Request = SaslAuthenticateRequest;
    type Response = SaslAuthenticateResponse;
    const KEY: ApiKey = ApiKey::SaslAuthenticate;
    const VERSIONS: (i16, i16) = (0, 2);
    const LAYOUT: Layout = Layout { flexible: 2, fields: &[blob()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(without throttle_time_ms: error_code);

    async fn handle(
        call: &Call,
        request: SaslAuthenticateRequest,
    ) -> Result<SaslAuthenticateResponse, CloseConnection> {
        let response = call.client.login.advance(&call.listener.api.authentication, &request.auth_bytes).await;
        Ok(match response {
            Ok(message) => {
                // 0 stands for a session without an end. Version 0 does not have this field.
                let left_ms = call.client.login.time_left().map_or(0, |left| left.as_millis().max(1));
                SaslAuthenticateResponse::default()
                    .with_auth_bytes(message.into())
                    .with_session_lifetime_ms(i64::try_from(left_ms).unwrap_or(i64::MAX))
            }
            Err(error) => {
                let code = match error::from_code(Responder::Controller, error.code) {
                    ResponseError::InvalidRequest => ResponseError::IllegalSaslState,
                    code => code,
                };
                let message = Some(StrBytes::from_string(error.message));
                SaslAuthenticateResponse::default().with_error_code(code.code()).with_error_message(message)
            }
        })
    }
}
