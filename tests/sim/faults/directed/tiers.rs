//! Scenarios for tiered topics.

use super::Scenario;
use crate::cluster::brokers;
use crate::faults::{BucketFault, Fault, Way};

impl Scenario<'_> {
    /// The bucket is away for longer than the local retention, so the disks must keep more (T72). Meanwhile a replica
    /// starts at the tier's end, and takes over from a leader that dies.
    pub(super) fn bucket_outage(&mut self) {
        let [leader, emptied, _] = self.shuffled_brokers().map(|host| [host]);
        let fault = if self.chance(50) { BucketFault::RejectsAll } else { BucketFault::TimesOut };
        self.wait((1_500, 500));
        self.inject(Fault::Bucket(fault));
        self.wait((1_500, 500));
        self.replace_disks(&emptied);
        self.wait((2_000, 500));
        self.kill(&leader);
        self.wait((800, 500));
        self.start(&leader);
        self.inject(Fault::BucketRecovers(fault));
    }

    /// A leader uploads, and its commit arrives after its successor has uploaded the same offsets. The controllers must
    /// reject it. Before that, the leader has records that its followers lack, which it must not upload (T73).
    pub(super) fn deposed_uploader(&mut self) {
        let [leader, one, other] = self.shuffled_brokers();
        let deposed = [leader.clone()];
        let followers = [one, other];
        self.wait((500, 1_000));
        self.cut(&deposed, &followers, Way::Both);
        let is_early = self.chance(50);
        self.wait(if is_early { (0, 50) } else { (700, 500) });
        self.hold(&leader, self.controllers);
        self.wait((5_000, 1_000));
        self.release(&leader, self.controllers);
        self.heal(&deposed, &followers, Way::Both);
    }

    /// Batches are committed and uploaded, and their acknowledgements are lost. Two replicas start at the tier's end,
    /// and the third dies. Only then do the retries arrive, at leaders that have never had these batches (T74).
    pub(super) fn retry_at_tier_end(&mut self) {
        let [leader, one, other] = self.shuffled_brokers().map(|host| [host]);
        self.wait((500, 500));
        self.cut(&brokers(), self.clients, Way::One);
        self.wait((1_500, 500));
        for emptied in [one, other] {
            self.replace_disks(&emptied);
            self.wait((1_500, 300));
        }
        self.kill(&leader);
        self.wait((500, 300));
        self.heal(&brokers(), self.clients, Way::One);
        for client in self.clients {
            self.inject(Fault::Reset { host: client.clone(), peer: None });
        }
        self.wait((1_500, 500));
        self.start(&leader);
    }

    /// A leader dies with many uncommitted records. Its successors upload other records at these offsets, and then lose
    /// their disks. The first leader wins the unclean election, and must discard its log for the tier (T73).
    pub(super) fn diverged_from_tier(&mut self) {
        let [leader, one, other] = self.shuffled_brokers();
        let leader = [leader];
        let followers = [one, other];
        self.cut(&leader, &followers, Way::Both);
        self.wait((2_500, 1_000));
        self.kill(&leader);
        self.heal(&leader, &followers, Way::Both);
        self.wait((700, 1_300));
        self.kill(&followers);
        self.start(&leader);
        self.wait((500, 300));
        self.replace_disks(&followers);
        self.start(&followers);
        self.wait((2_000, 500));
    }

    /// Kills the brokers, and starts them with empty disks.
    fn replace_disks(&mut self, hosts: &[String]) {
        self.kill(hosts);
        hosts.iter().for_each(|host| self.inject(Fault::NewDisk { host: host.clone() }));
        self.wait((200, 100));
        self.start(hosts);
    }
}
