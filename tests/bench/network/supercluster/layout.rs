//! The clusters of a supercluster, and the hosts in each.

use std::fmt;
use std::str::FromStr;

pub(super) const EAST: usize = 0;
pub(super) const WEST: usize = 1;
pub(super) const SOUTH: usize = 2;
pub(super) const CLUSTERS: [&str; 3] = ["east", "west", "south"];

/// The number of servers in each cluster, written as `3+2`. Hosts are numbered from 1 across all clusters.
#[derive(PartialEq, Eq)]
pub(crate) struct Layout(Vec<usize>);

impl FromStr for Layout {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "3+2" => Ok(Self(vec![3, 2])),
            "3+3+3" => Ok(Self(vec![3, 3, 3])),
            _ => Err(format!("the layout must be 3+2 or 3+3+3, not {text}")),
        }
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0.iter().map(usize::to_string).collect::<Vec<_>>().join("+"))
    }
}

impl Layout {
    pub(super) fn clusters(&self) -> usize {
        self.0.len()
    }

    pub(super) fn hosts(&self) -> Vec<usize> {
        (1..=self.0.iter().sum()).collect()
    }

    pub(super) fn hosts_in(&self, cluster: usize) -> Vec<usize> {
        let first = 1 + self.0[..cluster].iter().sum::<usize>();
        (first..first + self.0[cluster]).collect()
    }

    pub(super) fn hosts_except(&self, excluded: &[usize]) -> Vec<usize> {
        self.hosts().into_iter().filter(|host| !excluded.contains(host)).collect()
    }

    pub(super) fn cluster_of(&self, host: usize) -> usize {
        (0..self.clusters()).take_while(|cluster| !self.hosts_in(*cluster).contains(&host)).count()
    }

    /// Returns the name of a host's server, such as `w2`.
    pub(super) fn name(&self, host: usize) -> String {
        let cluster = self.cluster_of(host);
        format!("{}{}", &CLUSTERS[cluster][..1], 1 + host - self.hosts_in(cluster)[0])
    }

    pub(super) fn names(&self, hosts: &[usize]) -> Vec<String> {
        hosts.iter().map(|host| self.name(*host)).collect()
    }
}
