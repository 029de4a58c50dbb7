//! The simulated directories: their names as the process sees them, and as the device has them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};

use super::content::FileContent;
use super::{Files, SimRandom, View};
use crate::disk::{DirEntry, FileId};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeId(u64);

impl NodeId {
    pub(super) fn file_id(self) -> FileId {
        FileId { device: 0, inode: self.0 }
    }
}

#[derive(Clone)]
enum TreeNode {
    File(FileContent),
    Directory(TreeDirectory),
}

type Names = BTreeMap<String, NodeId>;

/// A change of a directory. `None` removes the name. All parts of a change reach the device together.
type NameChange = Vec<(String, Option<NodeId>)>;

#[derive(Clone, Default)]
struct TreeDirectory {
    current: Names,
    durable: Names,
    unsynced: Vec<NameChange>,
}

impl TreeDirectory {
    fn change(&mut self, change: NameChange) {
        apply(&mut self.current, &change);
        self.unsynced.push(change);
    }

    fn sync(&mut self) {
        self.durable = self.current.clone();
        self.unsynced.clear();
    }
}

fn apply(names: &mut Names, change: &NameChange) {
    for (name, node) in change {
        match node {
            Some(node) => names.insert(name.clone(), *node),
            None => names.remove(name),
        };
    }
}

#[derive(Clone)]
pub(super) struct FileTree {
    nodes: BTreeMap<NodeId, TreeNode>,
    next: u64,
}

const ROOT: NodeId = NodeId(0);

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{}: no such file or directory", path.display()))
}

/// Returns the names in a path, from the root on, without `.` and `/`.
fn names(path: &Path) -> Vec<String> {
    let normal = path.components().filter_map(|component| match component {
        Component::Normal(name) => Some(name.to_string_lossy().into_owned()),
        _ => None,
    });
    normal.collect()
}

fn split(path: &Path) -> io::Result<(Vec<String>, String)> {
    let mut names = names(path);
    let last = names.pop().ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the root can't be changed"))?;
    Ok((names, last))
}

impl FileTree {
    pub(super) fn new() -> Self {
        Self { nodes: BTreeMap::from([(ROOT, TreeNode::Directory(TreeDirectory::default()))]), next: 1 }
    }

    fn add(&mut self, node: TreeNode) -> NodeId {
        let id = NodeId(self.next);
        self.next += 1;
        self.nodes.insert(id, node);
        id
    }

    fn directory(&mut self, id: NodeId) -> Option<&mut TreeDirectory> {
        match self.nodes.get_mut(&id) {
            Some(TreeNode::Directory(directory)) => Some(directory),
            _ => None,
        }
    }

    pub(super) fn find(&self, path: &Path) -> Option<NodeId> {
        names(path).iter().try_fold(ROOT, |id, name| match self.nodes.get(&id) {
            Some(TreeNode::Directory(directory)) => directory.current.get(name).copied(),
            _ => None,
        })
    }

    fn directory_at(&mut self, path: &Path) -> io::Result<&mut TreeDirectory> {
        let id = self.find(path).ok_or_else(|| not_found(path))?;
        self.directory(id).ok_or_else(|| io::Error::new(io::ErrorKind::NotADirectory, path.display().to_string()))
    }

    pub(super) fn exists(&self, path: &Path) -> bool {
        self.find(path).is_some()
    }

    pub(super) fn file_at(&self, path: &Path) -> io::Result<NodeId> {
        let id = self.find(path).ok_or_else(|| not_found(path))?;
        match self.nodes.get(&id) {
            Some(TreeNode::File(_)) => Ok(id),
            _ => Err(io::Error::new(io::ErrorKind::IsADirectory, path.display().to_string())),
        }
    }

    pub(super) fn content(&mut self, file: NodeId) -> &mut FileContent {
        match self.nodes.get_mut(&file) {
            Some(TreeNode::File(content)) => content,
            // All ids of files come from this tree, and it never removes a node.
            _ => unreachable!("{file:?} is a file"),
        }
    }

    pub(super) fn create_file(&mut self, path: &Path) -> io::Result<NodeId> {
        if self.exists(path) {
            return self.file_at(path);
        }
        let (_, name) = split(path)?;
        let parent = path.parent().unwrap_or(Path::new("/")).to_owned();
        self.directory_at(&parent)?;
        let id = self.add(TreeNode::File(FileContent::default()));
        self.directory_at(&parent)?.change(vec![(name, Some(id))]);
        Ok(id)
    }

    pub(super) fn create_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let mut at = PathBuf::from("/");
        for name in names(path) {
            let next = at.join(&name);
            if self.exists(&next) {
                self.directory_at(&next)?;
            } else {
                let id = self.add(TreeNode::Directory(TreeDirectory::default()));
                self.directory_at(&at)?.change(vec![(name, Some(id))]);
            }
            at = next;
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        if !self.exists(path) {
            return Err(not_found(path));
        }
        let (_, name) = split(path)?;
        self.directory_at(path.parent().unwrap_or(Path::new("/")))?.change(vec![(name, None)]);
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let id = self.find(from).ok_or_else(|| not_found(from))?;
        let ((from_directory, from_name), (to_directory, to_name)) = (split(from)?, split(to)?);
        if from_directory != to_directory {
            return Err(io::Error::new(io::ErrorKind::CrossesDevices, "simulated renames stay in one directory"));
        }
        let parent = from.parent().unwrap_or(Path::new("/"));
        self.directory_at(parent)?.change(vec![(from_name, None), (to_name, Some(id))]);
        Ok(())
    }

    pub(super) fn read_dir(&mut self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let names = self.directory_at(path)?.current.clone();
        let is_dir = |id: &NodeId| matches!(self.nodes.get(id), Some(TreeNode::Directory(_)));
        Ok(names.iter().map(|(name, id)| DirEntry { name: name.clone(), is_dir: is_dir(id) }).collect())
    }

    pub(super) fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        self.directory_at(path)?.sync();
        Ok(())
    }

    /// Simulates a power loss. Files lose data, and directories lose the changes of names that were not synced. The
    /// changes of a directory reach the device in order, as with a journal. So the first ones of them survive.
    pub(super) fn lose_unsynced(&mut self, random: &mut SimRandom, all: bool) {
        for node in self.nodes.values_mut() {
            match node {
                TreeNode::File(content) => content.lose_unsynced(random, all),
                TreeNode::Directory(directory) => {
                    let kept = if all { 0 } else { random.below(directory.unsynced.len() as u64 + 1) as usize };
                    let changes = std::mem::take(&mut directory.unsynced);
                    changes[..kept].iter().for_each(|change| apply(&mut directory.durable, change));
                    directory.current = directory.durable.clone();
                }
            }
        }
    }

    /// Returns the names in the directory at `path`; `None` if there is no such directory.
    fn entries(&self, path: &Path, view: View) -> Option<&Names> {
        let entries_of = |id: &NodeId| match (self.nodes.get(id)?, view) {
            (TreeNode::Directory(directory), View::Cached) => Some(&directory.current),
            (TreeNode::Directory(directory), View::Durable) => Some(&directory.durable),
            (TreeNode::File(_), _) => None,
        };
        names(path).iter().try_fold(entries_of(&ROOT)?, |entries, name| entries_of(entries.get(name)?))
    }

    pub(super) fn names_in(&self, path: &Path, view: View) -> Vec<String> {
        self.entries(path, view).into_iter().flat_map(Names::keys).cloned().collect()
    }

    pub(super) fn files_in(&self, path: &Path, view: View) -> Files {
        let file = |(name, id): (&String, &NodeId)| match self.nodes.get(id)? {
            TreeNode::File(content) => Some((name.clone(), content.bytes(view).to_vec())),
            TreeNode::Directory(_) => None,
        };
        self.entries(path, view).into_iter().flatten().filter_map(file).collect()
    }

    pub(super) fn sync_all(&mut self) {
        for node in self.nodes.values_mut() {
            match node {
                TreeNode::File(content) => content.persist_all(),
                TreeNode::Directory(directory) => directory.sync(),
            }
        }
    }

    pub(super) fn exchange_in_root(&mut self, one: &str, other: &str) {
        let root = self.directory(ROOT).expect("the root is a directory");
        let node_of = |name: &str| root.current.get(name).copied();
        root.change(vec![(one.to_owned(), node_of(other)), (other.to_owned(), node_of(one))]);
        root.sync();
    }

    fn visit(&self, id: NodeId, path: &Path, files: &mut Vec<(PathBuf, u64)>) {
        match self.nodes.get(&id) {
            Some(TreeNode::File(content)) => files.push((path.to_owned(), content.len())),
            Some(TreeNode::Directory(directory)) => {
                directory.current.iter().for_each(|(name, id)| self.visit(*id, &path.join(name), files));
            }
            None => {}
        }
    }

    pub(super) fn files(&self) -> Vec<PathBuf> {
        let mut files = Vec::new();
        self.visit(ROOT, Path::new("/"), &mut files);
        files.into_iter().map(|(path, _)| path).collect()
    }

    pub(super) fn used_bytes(&self) -> u64 {
        let mut files = Vec::new();
        self.visit(ROOT, Path::new("/"), &mut files);
        files.into_iter().map(|(_, len)| len).sum()
    }
}
