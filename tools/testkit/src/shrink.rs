//! Reduces something that fails to the parts that it needs to fail.

use std::collections::BTreeSet;

/// Returns a subset of `all` for which `fails` still returns true, and no longer does if any one member is taken out.
/// `all` itself must fail. This is Zeller's delta debugging, by complements only.
pub fn smallest(all: &BTreeSet<usize>, mut fails: impl FnMut(&BTreeSet<usize>) -> bool) -> BTreeSet<usize> {
    let mut left = all.clone();
    let mut size = left.len().div_ceil(2);
    while size > 0 {
        let mut is_smaller = false;
        let members: Vec<usize> = left.iter().copied().collect();
        for part in members.chunks(size) {
            let without: BTreeSet<usize> = left.iter().copied().filter(|member| !part.contains(member)).collect();
            if without.len() < left.len() && fails(&without) {
                left = without;
                is_smaller = true;
            }
        }
        // After a member was taken out, others may no longer be needed. So single members are tried until none can
        // go.
        size = match size {
            1 if is_smaller => 1,
            1 => 0,
            size => size.div_ceil(2).min(left.len().max(1)),
        };
    }
    left
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(members: &[usize]) -> BTreeSet<usize> {
        members.iter().copied().collect()
    }

    #[test]
    fn the_result_fails_and_needs_each_of_its_members() {
        for needed in [set(&[]), set(&[0]), set(&[39]), set(&[3, 17]), set(&[1, 2, 3, 30, 31])] {
            let mut runs = 0;
            let found = smallest(&(0..40).collect(), |part| {
                runs += 1;
                needed.is_subset(part)
            });
            assert_eq!(found, needed);
            assert!(runs < 150, "{runs} runs for {needed:?}");
        }
    }

    #[test]
    fn one_of_several_causes_is_found() {
        let fails = |part: &BTreeSet<usize>| part.contains(&2) || (part.contains(&5) && part.contains(&6));
        let found = smallest(&(0..10).collect(), fails);
        assert!(found == set(&[2]) || found == set(&[5, 6]), "{found:?}");
        assert_eq!(smallest(&set(&[]), |_| true), set(&[]));
    }
}
