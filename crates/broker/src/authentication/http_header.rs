//! Authentication by the header `authorization`, for gRPC and the console.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use highwater_env::Peer;
use highwater_types::{ErrorCode, RequestError};
use http::HeaderValue;

use super::{Authentication, Session};

impl Authentication {
    /// Finds out who sends an HTTP request: by its header `authorization` or, without one, by the certificate of the
    /// connection. Fails if the listener needs authentication, and there is none. Also fails if this broker may have
    /// missed a revocation of that user.
    pub async fn by_http_header(
        &self,
        listener: &str,
        peer: &Peer,
        authorization: Option<&HeaderValue>,
    ) -> Result<Session, RequestError> {
        let session = self.identify(listener, peer, authorization).await?;
        self.access.wait_for_lease(session.principal()).await?;
        Ok(session)
    }

    async fn identify(
        &self,
        listener: &str,
        peer: &Peer,
        authorization: Option<&HeaderValue>,
    ) -> Result<Session, RequestError> {
        let rejected = |message: &str| Err(RequestError::new(ErrorCode::AuthenticationFailed, message));
        if let Some(authorization) = authorization {
            if !self.may_send_password(listener, peer) {
                return rejected("a password or a token must not be sent without encryption: connect by TLS");
            }
            let authorization = authorization.to_str().unwrap_or_default();
            if let Some(token) = decode_bearer(authorization) {
                return self.by_token(token, "", peer.address).await;
            }
            let Some((user, password)) = decode_basic(authorization) else {
                return rejected(
                    "the authorization header must be `Basic` with user:password in base64, or `Bearer` with a token",
                );
            };
            return self.by_password(&user, &password, peer.address).await;
        }
        if self.protocol(listener).needs_login() && peer.certificate().is_none() {
            return rejected(
                "this listener requires authentication: send a user and a password (authorization: Basic), or a token \
                 (authorization: Bearer)",
            );
        }
        self.by_certificate(peer)
    }
}

/// Returns the user and the password of an `authorization` header (RFC 7617).
fn decode_basic(header: &str) -> Option<(String, String)> {
    let (scheme, encoded) = header.split_once(' ')?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = decoded.split_once(':').filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    Some((user.to_owned(), password.to_owned()))
}

/// Returns the token of an `authorization` header (RFC 6750).
fn decode_bearer(header: &str) -> Option<&str> {
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_from_the_header() {
        assert_eq!(decode_bearer("Bearer a.b.c"), Some("a.b.c"));
        assert_eq!(decode_bearer("bearer  a.b.c"), Some("a.b.c"));
        for wrong in ["", "Bearer", "Basic a.b.c", "a.b.c"] {
            assert_eq!(decode_bearer(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn user_and_password_are_read_from_the_header() {
        let alice = |password: &str| Some(("alice".to_owned(), password.to_owned()));
        assert_eq!(decode_basic("Basic YWxpY2U6c2VjcmV0"), alice("secret"));
        // Only the first colon separates them.
        assert_eq!(decode_basic("basic YWxpY2U6YTpi"), alice("a:b"));
        for wrong in ["", "Basic", "Basic YWxpY2U=", "Basic %%", "Bearer YWxpY2U6c2VjcmV0"] {
            assert_eq!(decode_basic(wrong), None, "{wrong}");
        }
    }
}
