//! Addresses of brokers and controllers, as users write them.

use highwater_types::HostPort;

use crate::ConnectError;

/// Parses `host:port`, with or without `http://` in front. IPv6 addresses are written in brackets, as in
/// `[::1]:9092`.
pub fn parse_address(text: &str) -> Result<HostPort, ConnectError> {
    let bad = || ConnectError::BadAddress { address: text.to_owned() };
    let bare = text.trim();
    let bare = bare.strip_prefix("http://").unwrap_or(bare).trim_end_matches('/');
    let (host, port) = bare.rsplit_once(':').ok_or_else(bad)?;
    let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
    let port = port.parse().map_err(|_| bad())?;
    // A host name that can't exist is rejected immediately. Others are looked up again and again, because a name may
    // appear once its host has started.
    let is_possible = |c: char| c.is_alphanumeric() || ".-_:%".contains(c);
    if host.is_empty() || !host.chars().all(is_possible) || port == 0 {
        return Err(bad());
    }
    Ok(HostPort { host: host.to_owned(), port })
}

/// Parses every address in `lists`. Each list may hold several addresses, separated by commas.
pub(crate) fn parse_lists<S: AsRef<str>>(lists: impl IntoIterator<Item = S>) -> Result<Vec<HostPort>, ConnectError> {
    let mut addresses = Vec::new();
    for list in lists {
        for one in list.as_ref().split(',').filter(|one| !one.trim().is_empty()) {
            addresses.push(parse_address(one)?);
        }
    }
    if addresses.is_empty() { Err(ConnectError::NoAddress) } else { Ok(addresses) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split_at_commas_and_an_error_names_the_invalid_one() {
        let found = parse_lists(["a:1, b:2", "http://[::1]:3/"]).unwrap();
        let text: Vec<_> = found.iter().map(ToString::to_string).collect();
        assert_eq!(text, ["a:1", "b:2", "[::1]:3"]);
        for bad in
            ["localhost", ":9092", "host:port", "host:0", "https://host:1", "a b:1", "a;b:1", "u@host:1", "[::1:1"]
        {
            assert!(parse_address(bad).unwrap_err().to_string().contains(bad), "{bad}");
        }
        assert!(matches!(parse_lists(["", " , "]), Err(ConnectError::NoAddress)));
    }
}
