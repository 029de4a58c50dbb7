//! Changes of the quorum, and controllers that lose their disks. The operator follows `docs/runbooks/README.md`.

use super::Script;
use crate::cluster::{CONTROLLERS, voters};
use crate::faults::Fault;

impl Script<'_> {
    /// Adds the waiting controller to the quorum and removes it again, or removes another controller and adds it
    /// again, or both.
    pub(super) fn change_quorum(&mut self) {
        let spare = CONTROLLERS + 1;
        let other = 1 + self.rng.below(CONTROLLERS);
        let (add, remove) = (|id| Fault::AddController { id }, |id| Fault::RemoveController { id });
        let changes = match self.rng.below(3) {
            0 => vec![add(spare), remove(spare)],
            1 => vec![remove(other), add(other)],
            _ => vec![add(spare), remove(other), add(other), remove(spare)],
        };
        for change in changes {
            self.inject(change);
            self.at += self.lasts / 3;
        }
    }

    /// One controller gets a new disk, or all but one do.
    pub(super) fn lose_controller_disks(&mut self) {
        let hosts = self.rng.shuffled(voters());
        if self.rng.chance(40) {
            let down = &hosts[..self.rng.pick(&[1, 2])];
            down.iter().for_each(|host| self.take_down(host));
            self.inject(Fault::NewDisk { host: hosts[0].clone() });
            return self.start_in_turn(down, 0..self.lasts.as_millis() as u64);
        }
        let (survivor, emptied) = hosts.split_at(1);
        self.for_each(&hosts, |host| Fault::Crash { host, power_loss: false });
        self.inject(Fault::LoseQuorum { survivor: survivor[0].clone() });
        let (first, later) = if self.rng.chance(65) { (emptied, survivor) } else { (survivor, emptied) };
        self.start_in_turn(first, 0..300);
        self.wait(self.rng.pick(&[0..1_000, 3_000..4_000]));
        self.start_in_turn(later, 200..600);
        self.for_each(emptied, |host| Fault::Crash { host, power_loss: false });
        self.for_each(emptied, |host| Fault::RebuildFromSurvivors { host });
        self.start_in_turn(emptied, 0..300);
    }

    /// The operator backs up the metadata. Some seconds later all controllers lose their disks, and it is restored.
    pub(super) fn restore_metadata(&mut self) {
        let hosts = self.rng.shuffled(voters());
        self.while_stopped(&hosts, Fault::BackUpMetadata { host: hosts[0].clone() });
        self.wait(7_000..13_000);
        if self.rng.chance(35) {
            return self.while_stopped(&hosts, Fault::RestoreMetadata);
        }
        let brokers = self.rng.shuffled(self.brokers());
        self.go_down(&brokers);
        self.while_stopped(&hosts, Fault::RestoreMetadata);
        // The backup has sessions of earlier processes, which have to time out before a broker can lead alone.
        self.come_back_after(brokers, 4_000..5_500);
    }

    fn while_stopped(&mut self, hosts: &[String], fault: Fault) {
        self.for_each(hosts, |host| Fault::Crash { host, power_loss: false });
        self.inject(fault);
        self.start_in_turn(hosts, 0..100);
    }
}
