//! The calls that only Linux has. Elsewhere they fail, and the faults that need them are left out.

use std::io;
use std::path::Path;

#[cfg(target_os = "linux")]
pub fn mount_tmpfs(at: &Path, bytes: u64) -> io::Result<()> {
    use rustix::mount::MountFlags;

    let options = std::ffi::CString::new(format!("size={bytes},mode=0700"))?;
    Ok(rustix::mount::mount("tmpfs", at, "tmpfs", MountFlags::NODEV | MountFlags::NOSUID, options.as_c_str())?)
}

#[cfg(target_os = "linux")]
pub fn unmount(at: &Path) -> io::Result<()> {
    Ok(rustix::mount::unmount(at, rustix::mount::UnmountFlags::DETACH)?)
}

#[cfg(not(target_os = "linux"))]
pub fn mount_tmpfs(_at: &Path, _bytes: u64) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has tmpfs"))
}

#[cfg(not(target_os = "linux"))]
pub fn unmount(_at: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
