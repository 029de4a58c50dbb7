//! Cordons data directories, so that they get no new logs (KIP-1066).

use std::path::Path;

use highwater_metadata::AdminCommand;
use highwater_security::Operation;
use highwater_types::{BrokerId, ErrorCode, RequestError};

use super::{AdminRequests, Caller, LogDir};

impl AdminRequests {
    /// Cordons a data directory of `broker`, or uncordons it. Returns once all unfenced brokers know that.
    ///
    /// Cordoning fails if the broker does not respond, has no such directory, or has no other one that takes logs.
    /// Uncordoning needs no running broker, and works for a directory that it does not use any more.
    pub async fn set_data_dir_cordoned(
        &self,
        caller: &Caller,
        broker: BrokerId,
        path: &str,
        cordoned: bool,
    ) -> Result<(), RequestError> {
        self.access.check_cluster(caller, Operation::Alter)?;
        let image = self.link.known_image().await?;
        if image.broker(broker).is_none() {
            return Err(RequestError::new(ErrorCode::UnknownBroker, format!("broker {broker} is not registered")));
        }
        let mut stored = image.cordoned_data_dirs.get(&broker).into_iter().flatten();
        let path = match stored.find(|known| Path::new(known) == Path::new(path)) {
            Some(known) => known.clone(),
            None => {
                let dirs = self.log_dirs_of(&image, broker, true).await.dirs?;
                check_data_dir(broker, &dirs, path, cordoned)?.to_owned()
            }
        };
        self.execute(caller, AdminCommand::SetDataDirCordoned { broker, path, cordoned }).await.map(drop)
    }
}

/// Checks a request against the broker's data directories. Returns `path` as the broker spells it.
fn check_data_dir<'a>(
    broker: BrokerId,
    dirs: &'a [LogDir],
    path: &str,
    cordoned: bool,
) -> Result<&'a str, RequestError> {
    let Some(dir) = dirs.iter().find(|dir| Path::new(&dir.path) == Path::new(path)) else {
        let known = dirs.iter().map(|dir| dir.path.as_str()).collect::<Vec<_>>().join(", ");
        return Err(RequestError::invalid(format!("broker {broker} has no data directory {path:?}; it has {known}")));
    };
    let takes_logs = |other: &LogDir| other.path != dir.path && !other.is_cordoned && other.error.is_none();
    if cordoned && !dirs.iter().any(takes_logs) {
        return Err(RequestError::invalid(format!(
            "broker {broker} has no other data directory that accepts logs; add one, or use `highwater cluster drain \
             {broker}` or `highwater cluster remove-broker {broker}`"
        )));
    }
    Ok(&dir.path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_data_dir_is_cordoned_and_not_the_last_one() {
        let dir = |path: &str, is_cordoned| LogDir { path: path.to_owned(), is_cordoned, ..LogDir::default() };
        let cordon = |dirs: &[LogDir], path| check_data_dir(BrokerId::new(1), dirs, path, true).map(str::to_owned);
        assert_eq!(cordon(&[dir("/a", false), dir("/b", false)], "/a/").unwrap(), "/a");
        assert!(cordon(&[dir("/a", false), dir("/b", false)], "/c").unwrap_err().message.contains("it has /a, /b"));
        assert!(cordon(&[dir("/a", false), dir("/b", true)], "/a").unwrap_err().message.contains("no other"));
    }
}
