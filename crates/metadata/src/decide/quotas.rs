//! Decides changes of quotas.

use std::collections::BTreeSet;

use highwater_types::TEXT_ID_BYTES_MAX;

use super::Decision;
use super::access::check_length;
use crate::command::{CommandResponse, QuotaChange};
use crate::error::CommandError;
use crate::image::ClusterImage;
use crate::quotas::QUOTA_ENTITIES_MAX;
use crate::record::Record;

/// Sets and removes quotas. Either all changes apply, or none. Removing a quota that does not exist changes nothing.
pub(super) fn alter_quotas(image: &ClusterImage, changes: &[QuotaChange]) -> Result<Decision, CommandError> {
    let reject = |message: String| Err(CommandError::InvalidRequest { message });
    let mut seen = BTreeSet::new();
    for QuotaChange { entity, key, value } in changes {
        if let Some(value) = value
            && let Err(why) = entity.check(*key, *value)
        {
            return reject(why.to_string());
        }
        for (kind, name) in entity.parts().into_iter().filter(|_| value.is_some()) {
            check_length(kind, name.map_or(0, |name| name.len()), TEXT_ID_BYTES_MAX)?;
        }
        if !seen.insert((entity, *key)) {
            return reject(format!("the request has two changes of {key} for the same client"));
        }
    }
    let grows = changes.iter().any(|change| change.value.is_some());
    if grows && image.quotas.entities_after(changes) > QUOTA_ENTITIES_MAX {
        return reject(format!(
            "at most {QUOTA_ENTITIES_MAX} users, client ids and addresses can have quotas; the defaults apply to all \
             others"
        ));
    }
    let new = changes.iter().filter(|change| image.quotas.get(&change.entity, change.key) != change.value);
    let records = new.cloned().map(Record::QuotaChanged).collect();
    Ok(Decision::new(records, CommandResponse::Done))
}

#[cfg(test)]
mod tests {
    use highwater_security::{QuotaEntity, QuotaKey, QuotaValue};

    use super::*;

    fn change(user: &str, key: QuotaKey, value: Option<f64>) -> QuotaChange {
        let value = value.map(|value| QuotaValue::new(value).unwrap());
        QuotaChange { entity: QuotaEntity::User(Some(user.to_owned())), key, value }
    }

    fn apply(image: &mut ClusterImage, changes: &[QuotaChange]) -> usize {
        let records = alter_quotas(image, changes).unwrap().records;
        image.replay_all(&records).unwrap();
        records.len()
    }

    #[test]
    fn a_quota_for_an_overlong_name_can_be_removed_but_not_set() {
        let alter = |value| {
            alter_quotas(&ClusterImage::default(), &[change(&"n".repeat(1025), QuotaKey::ProducerByteRate, value)])
        };
        assert_eq!([alter(Some(1.0)).is_ok(), alter(None).is_ok()], [false, true]);
    }

    #[test]
    fn quotas_are_set_and_removed_and_a_repeated_change_writes_nothing() {
        let mut image = ClusterImage::default();
        let produce = QuotaKey::ProducerByteRate;
        let fetch = QuotaKey::ConsumerByteRate;
        let set = [change("alice", produce, Some(5.0)), change("alice", fetch, Some(6.0))];
        assert_eq!((apply(&mut image, &set), apply(&mut image, &set)), (2, 0));
        assert_eq!(image.quotas.get(&set[1].entity, fetch), set[1].value);
        assert_eq!(apply(&mut image, &[change("alice", produce, None), change("bob", produce, None)]), 1);
        assert_eq!(image.quotas.iter().map(|(_, values)| values.len()).sum::<usize>(), 1);
        apply(&mut image, &[change("alice", fetch, None)]);
        assert!(image.quotas.is_empty());
    }

    #[test]
    fn one_wrong_change_rejects_the_whole_request() {
        let image = ClusterImage::default();
        let good = change("alice", QuotaKey::ProducerByteRate, Some(5.0));
        let of_an_address = change("bob", QuotaKey::ConnectionCreationRate, Some(5.0));
        let no_whole_number = change("bob", QuotaKey::ProducerByteRate, Some(0.5));
        for wrong in [of_an_address, no_whole_number, good.clone()] {
            assert!(alter_quotas(&image, &[good.clone(), wrong.clone()]).is_err(), "{wrong:?}");
        }
        assert!(alter_quotas(&image, &[good]).is_ok());
    }

    #[test]
    fn the_number_of_entities_is_limited() {
        let mut image = ClusterImage::default();
        let key = QuotaKey::ProducerByteRate;
        let all: Vec<_> = (0..QUOTA_ENTITIES_MAX).map(|n| change(&n.to_string(), key, Some(1.0))).collect();
        apply(&mut image, &all);
        let further = change("further", key, Some(1.0));
        assert!(alter_quotas(&image, std::slice::from_ref(&further)).is_err());
        assert!(alter_quotas(&image, &[change("0", key, None), further]).is_ok());
    }

    #[test]
    fn quotas_stay_the_same_in_records_and_snapshots() {
        let mut image = ClusterImage::default();
        let parts: [&[(&str, Option<&str>)]; 6] = [
            &[("user", Some("alice"))],
            &[("user", None)],
            &[("client-id", None)],
            &[("user", None), ("client-id", Some("app"))],
            &[("ip", Some("10.0.0.1"))],
            &[("ip", None)],
        ];
        for parts in parts {
            let entity = QuotaEntity::from_parts(parts).unwrap();
            let is_address = matches!(entity, QuotaEntity::Ip(_));
            let key = if is_address { QuotaKey::ConnectionCreationRate } else { QuotaKey::ProducerByteRate };
            let changes = [QuotaChange { entity, key, value: Some(QuotaValue::new(1024.0).unwrap()) }];
            for record in alter_quotas(&image, &changes).unwrap().records {
                assert_eq!(Record::from_json(&record.to_json()).unwrap(), record);
                image.replay(&record).unwrap();
            }
        }
        assert_eq!(image.quotas.iter().count(), parts.len());
        assert_eq!(ClusterImage::from_json(&image.to_json()).unwrap(), image);
    }
}
