//! Scenarios for the quorum of controllers.

use highwater_env::Entropy;

use super::Scenario;
use crate::cluster::{CONTROLLERS, controller_host};
use crate::faults::{Fault, Way};

impl Scenario<'_> {
    /// One of three controllers does not hear what the other two commit, such as the death of a leader. Then one of
    /// those two loses its disk, and the other is off. So only the controller that is off knows what was committed.
    /// The two that run must not elect a leader.
    pub(super) fn wiped(&mut self) {
        let mut quorum: Vec<String> = (1..=CONTROLLERS).map(controller_host).collect();
        let behind = [quorum.remove(self.random.below(quorum.len() as u64) as usize)];
        let emptied = [quorum[0].clone()];
        let off = [quorum[1].clone()];
        self.cut(&behind, &quorum, Way::Both);
        self.wait((800, 400));
        let [leader, ..] = self.shuffled_brokers().map(|host| [host]);
        self.kill(&leader);
        self.wait((1_500, 500));
        self.kill(&quorum);
        self.inject(Fault::NewDisk { host: emptied[0].clone() });
        self.heal(&behind, &quorum, Way::Both);
        self.start(&emptied);
        self.wait((1_500, 500));
        self.start(&leader);
        self.wait((800, 400));
        self.start(&off);
        self.wait((1_500, 500));
    }

    /// A leader dies. As soon as another one has taken over, all controllers die. They must not forget the change of
    /// the leader (T45).
    pub(super) fn controllers_restart(&mut self) {
        let [leader, ..] = self.shuffled_brokers().map(|host| [host]);
        self.kill(&leader);
        self.wait((200, 400));
        self.kill(self.controllers);
        self.wait((100, 300));
        self.start(self.controllers);
        self.wait((200, 1_000));
        self.start(&leader);
        self.wait((1_500, 1_000));
    }

    /// Tests that a controller has its vote on disk before it responds (T45).
    ///
    /// Example: controller 3 asks for votes in term 5. Controller 2 votes for it, and dies at its next write.
    /// Controller 3 is elected, but reaches nobody. Now controllers 1 and 2 hold an election. If controller 2 has
    /// forgotten its vote, it may elect controller 1 in term 5 as well, and the term has two leaders.
    ///
    /// A broker dies, so that the second leader has something to decide. Then controller 3 is connected again.
    pub(super) fn double_vote(&mut self) {
        let mut others: Vec<String> = (1..CONTROLLERS).map(controller_host).collect();
        let voter = [others.remove(self.random.below(others.len() as u64) as usize)];
        // The first candidate has the highest id. If two controllers are elected in one term, the one with the higher
        // id counts.
        let first = [controller_host(CONTROLLERS)];
        self.kill(self.controllers);
        self.cut(&first, &others, Way::Both);
        self.wait((100, 100));
        self.start(&first);
        self.wait((200, 200));
        self.start(&voter);
        self.wait((2, 1));
        self.inject(Fault::CrashAtCall { host: voter[0].clone(), calls: 1, power_loss: false });
        self.wait((600, 200));
        self.cut(&first, &voter, Way::Both);
        self.start(&voter);
        self.start(&others);
        self.wait((800, 400));
        let [leader, ..] = self.shuffled_brokers().map(|host| [host]);
        self.kill(&leader);
        self.wait((1_000, 500));
        self.heal(&first, &others, Way::Both);
        self.heal(&first, &voter, Way::Both);
        self.wait((500, 500));
        self.start(&leader);
        self.start(&[controller_host(CONTROLLERS + 1)]);
        self.wait((1_000, 500));
    }
}
