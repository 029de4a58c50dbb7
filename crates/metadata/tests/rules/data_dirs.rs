//! The ids of data directories (KIP-858): what the controllers remember of them, and what a starting broker concludes
//! (T52).

use crate::cluster::{Cluster, b};
use highwater_metadata::*;
use highwater_types::*;

fn id(number: u128) -> DataDirId {
    DataDirId::from_u128(number)
}

fn paths(ids: &[u128]) -> DataDirPaths {
    ids.iter().map(|number| (id(*number), format!("/disk{number}"))).collect()
}

/// Registers a new process of broker 1, and returns the broker's state.
fn restart(cluster: &mut Cluster, data_dirs: &[u128]) -> BrokerState {
    cluster.fence(1);
    let registration = Registration { data_dirs: paths(data_dirs), ..cluster.registration(1, None, true) };
    cluster.run(&NodeCommand::RegisterBroker(registration)).unwrap();
    cluster.image.broker(b(1)).unwrap().clone()
}

#[test]
fn the_controllers_remember_the_data_dirs_of_the_last_unfenced_run() {
    let mut cluster = Cluster::new(1);
    restart(&mut cluster, &[1, 2]);
    cluster.unfence(1);
    for without_unfencing in [&[1][..], &[3], &[], &[1, 3]] {
        assert_eq!(restart(&mut cluster, without_unfencing).served_data_dirs, paths(&[1, 2]));
    }
    cluster.unfence(1);
    let broker = restart(&mut cluster, &[]);
    assert_eq!(broker.served_data_dirs, paths(&[1, 3]), "a data directory was replaced");
    let record = Record::BrokerRegistered { broker };
    assert_eq!(Record::from_json(&record.to_json()).unwrap(), record);
}

/// The last run in which the metadata knows that the broker was unfenced.
const SERVED: BrokerEpoch = BrokerEpoch::new(5);

/// The state in which a starting broker finds a data directory that it had in the run [`SERVED`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    Unchanged,
    /// A clone of it is there too, which has got another id.
    Cloned,
    /// The data directory was taken out of the settings.
    Nothing,
    /// The disk is new, or not mounted.
    EmptyDirectory,
    OlderBackup,
    /// Another data directory of the broker is in its place, which was last in use in an earlier run.
    FormerDataDir,
    /// The data directory was in use in a later run, which restored metadata has forgotten.
    Newer,
}

impl Found {
    const ALL: [Self; 7] = [
        Self::Unchanged,
        Self::Cloned,
        Self::Nothing,
        Self::EmptyDirectory,
        Self::OlderBackup,
        Self::FormerDataDir,
        Self::Newer,
    ];

    /// `number` is the id that the data directory had.
    fn data_dirs(self, number: u128) -> Vec<DataDirFound> {
        let same = DataDirFound { id: id(number), last_run: SERVED };
        let other = DataDirFound { id: id(100 + number), ..same };
        let of_run = |dir, run| DataDirFound { last_run: BrokerEpoch::new(run), ..dir };
        match self {
            Self::Unchanged => vec![same],
            Self::Cloned => vec![same, other],
            Self::Nothing => Vec::new(),
            Self::EmptyDirectory => vec![DataDirFound { last_run: BrokerEpoch::NONE, ..other }],
            Self::OlderBackup => vec![of_run(same, 3)],
            Self::FormerDataDir => vec![of_run(other, 3)],
            Self::Newer => vec![of_run(same, 9)],
        }
    }

    fn is_as_the_run_left_it(self) -> bool {
        matches!(self, Self::Unchanged | Self::Cloned)
    }
}

/// Returns all that a broker with one to three data directories can find.
fn all_findings() -> Vec<Vec<Found>> {
    let extend = |shorter: &[Vec<Found>]| -> Vec<Vec<Found>> {
        shorter.iter().flat_map(|dirs| Found::ALL.map(|last| [&dirs[..], &[last]].concat())).collect()
    };
    let one = extend(&[Vec::new()]);
    let two = extend(&one);
    let three = extend(&two);
    [one, two, three].concat()
}

/// Checks what the broker concludes from `findings`, and from the data directory in `added`, which it did not have.
fn check(broker: &BrokerState, findings: &[Found], added: Found) {
    let case = format!("{findings:?} and {added:?}, known as {:?}", broker.served_data_dirs);
    let found = (1..).zip(findings).flat_map(|(number, found)| found.data_dirs(number));
    let found: Vec<DataDirFound> = found.chain(added.data_dirs(50)).collect();
    let dirs = DataDirsFound::new(broker, &found);

    let has_all = findings.iter().all(|found| found.is_as_the_run_left_it()) && added != Found::Newer;
    assert_eq!(dirs.are_complete, has_all, "{case}");

    let is_named = |found: Found| !matches!(found, Found::Unchanged | Found::Cloned | Found::Newer);
    let named: Vec<DataDirId> =
        (1..).zip(findings).filter(|(_, found)| is_named(**found)).map(|(n, _)| id(n)).collect();
    let missing: Vec<DataDirId> = broker.missing_data_dirs(&found).into_iter().map(|(id, _)| id).collect();
    assert_eq!(missing, named, "{case}");

    let mut state = PartitionState::new(vec![b(1)], vec![b(1)]);
    let log_in = |dir: &DataDirFound| CopyFound::Log { data_dir_served: dir.last_run, created_in: Some(SERVED) };
    let lost = if dirs.are_complete { LogPresence::Gone } else { LogPresence::Missing };
    assert_eq!(dirs.judge(b(1), &state, CopyFound::Nothing), lost, "{case}");
    for dir in &found {
        let expected = if dir.last_run < SERVED { lost } else { LogPresence::AsKnown };
        assert_eq!(dirs.judge(b(1), &state, log_in(dir)), expected, "no id vouches for a log: {case}");
    }

    let lost = LostStorage { kind: LossKind::Missing { served_epoch: SERVED }, found_in: SERVED.next() };
    state.update_condition(b(1), |condition| condition.lost = Some(lost));
    let expected = if dirs.are_complete { LogPresence::Gone } else { LogPresence::AsKnown };
    assert_eq!(dirs.judge(b(1), &state, CopyFound::Nothing), expected, "{case}");
    for dir in &found {
        let expected = if dir.last_run == SERVED { LogPresence::Returned } else { LogPresence::AsKnown };
        assert_eq!(dirs.judge(b(1), &state, log_in(dir)), expected, "{case}");
    }
}

#[test]
fn a_log_is_gone_only_if_every_data_dir_of_the_last_run_is_certainly_there() {
    let registered = restart(&mut Cluster::new(1), &[]);
    for findings in all_findings() {
        let had: Vec<u128> = (1..=findings.len() as u128).collect();
        let served_data_dirs = paths(&had);
        let broker_epoch = BrokerEpoch::new(7 + (1 << 20));
        let broker = BrokerState { served_epoch: SERVED, served_data_dirs, broker_epoch, ..registered.clone() };
        for added in [Found::Nothing, Found::EmptyDirectory, Found::FormerDataDir, Found::Newer] {
            check(&broker, &findings, added);
        }
    }
}

#[test]
fn data_dirs_are_not_complete_if_the_metadata_has_no_ids() {
    let broker = BrokerState { served_epoch: SERVED, ..restart(&mut Cluster::new(1), &[]) };
    assert!(!DataDirsFound::new(&broker, &Found::Unchanged.data_dirs(1)).are_complete);
}
