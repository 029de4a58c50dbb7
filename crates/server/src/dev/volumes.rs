//! Keeps the data in the volume that a Compose file has mounted for Kafka, so that it outlives the container.

use std::path::{Path, PathBuf};

use highwater_settings::Config;

use super::kafka_variables::kafka_data_warning;

/// The places at which Compose files mount a volume for the data. `deploy/image-root.sh` makes them writable.
const KAFKA_VOLUMES: [&str; 9] = [
    "/var/lib/kafka/data",
    "/var/lib/kafka",
    "/tmp/kraft-combined-logs",
    "/tmp/kafka-logs",
    "/bitnami/kafka/data",
    "/bitnami/kafka",
    "/bitnami",
    "/var/lib/redpanda/data",
    "/kafka",
];
/// The volume of Highwater's image. The Dockerfile puts the data directories there.
const IMAGE_VOLUME: &str = "/data";

/// The volumes of a container.
pub(super) struct Volumes {
    of_image: PathBuf,
    of_kafka: Vec<PathBuf>,
}

impl Volumes {
    /// Finds the volumes in the text of `/proc/self/mounts` (fstab(5)). A read-only mount is not meant for data.
    pub(super) fn in_mounts(mounts: &str) -> Self {
        let is_mounted = |path: &&str| {
            let mut lines = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
            lines.any(
                |line| matches!(line[..], [_, point, _, options, ..] if point == *path && options.starts_with("rw")),
            )
        };
        let of_kafka = KAFKA_VOLUMES.into_iter().filter(is_mounted).map(PathBuf::from).collect();
        Self { of_image: IMAGE_VOLUME.into(), of_kafka }
    }

    /// Puts the data directories into Kafka's volume, as `KAFKA_LOG_DIRS` would, unless the user has chosen them.
    /// Returns warnings for the log.
    ///
    /// Fails if that volume is not writable, or if the node would start empty there while the image's volume has data.
    pub(super) fn place_data(&self, config: &mut Config) -> Result<Vec<String>, String> {
        let directories = |root: &Path| (vec![root.join("broker")], root.join("controller"));
        let has_data = |root: &Path| root.join("controller").exists();
        let with_data = self.of_kafka.iter().find(|volume| has_data(&volume.join("highwater")));
        let mut warnings = Vec::new();
        if let Some(volume) = with_data.or(self.of_kafka.first()) {
            let (name, image, root) = (volume.display().to_string(), self.of_image.display(), volume.join("highwater"));
            let (of_broker, of_controller) = (&mut config.broker.data_dirs, &mut config.controller.data_dir);
            if (of_broker.clone(), of_controller.clone()) == directories(&self.of_image) {
                if with_data.is_none() && has_data(&self.of_image) {
                    return Err(format!(
                        "the volume at {name} has no data yet, but {image} has some from an earlier start; to start \
                         empty, set KAFKA_LOG_DIRS={name}; to keep the data, remove the volume at {name}"
                    ));
                }
                std::fs::create_dir_all(&root).map_err(|error| {
                    format!(
                        "can't keep the data in the volume at {name}: {error}; set the container's `user` to its \
                         owner, or mount it read-only if it is not meant for data"
                    )
                })?;
                (*of_broker, *of_controller) = directories(&root);
                warnings.extend(kafka_data_warning(&name));
            } else if !self.of_kafka.iter().any(|volume| of_broker.iter().any(|path| path.starts_with(volume))) {
                warnings.push(format!("the volume at {name} is not used, because the settings name other directories"));
            }
        }
        let roots = self.of_kafka.iter().map(|volume| volume.join("highwater")).chain([self.of_image.clone()]);
        for root in roots.filter(|root| has_data(root) && config.controller.data_dir != root.join("controller")) {
            warnings.push(format!("{} has data from an earlier start, which this node does not use", root.display()));
        }
        Ok(warnings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a container with the volumes `first` and `second` for Kafka, and data in `with_data`. The settings name
    /// the directory `chosen`. Returns the directory of the controller, and the warnings.
    fn start(chosen: &str, with_data: &[&str]) -> Result<(String, String), String> {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path();
        with_data.iter().for_each(|path| std::fs::create_dir_all(root.join(path).join("controller")).unwrap());
        let mut config = Config::default();
        config.broker.data_dirs = vec![root.join(chosen).join("broker")];
        config.controller.data_dir = root.join(chosen).join("controller");
        let volumes = Volumes { of_image: root.join("data"), of_kafka: vec![root.join("first"), root.join("second")] };
        let warnings = volumes.place_data(&mut config)?.concat();
        let used = config.controller.data_dir.parent().unwrap();
        assert_eq!(config.broker.data_dirs, [used.join("broker")]);
        Ok((used.strip_prefix(root).unwrap().display().to_string(), warnings))
    }

    #[test]
    fn only_writable_mounts_at_the_usual_places_are_volumes_for_data() {
        let mounts = ["/ overlay rw", "/bitnami ext4 rw,relatime", "/kafka ext4 ro,relatime", "/etc/kafka ext4 rw"];
        let volumes = Volumes::in_mounts(&mounts.map(|mount| format!("device {mount} 0 0\n")).concat());
        assert_eq!(volumes.of_kafka, [Path::new("/bitnami")]);
    }

    #[test]
    fn the_first_volume_is_used_unless_another_one_has_the_data() {
        assert_eq!(start("data", &[]), Ok(("first/highwater".into(), String::new())));
        assert_eq!(start("data", &["second/highwater"]), Ok(("second/highwater".into(), String::new())));
    }

    #[test]
    fn chosen_directories_stay_with_a_warning_if_they_are_in_no_volume() {
        assert_eq!(start("second/logs", &[]), Ok(("second/logs".into(), String::new())));
        let (used, warnings) = start("elsewhere", &[]).unwrap();
        assert!(used == "elsewhere" && warnings.contains("first is not used"), "{used}: {warnings}");
    }

    #[test]
    fn data_is_never_left_behind_silently() {
        assert!(start("data", &["data"]).unwrap_err().contains("KAFKA_LOG_DIRS"));
        let cases: [(&str, &[&str]); 3] = [
            ("data", &["data", "first/highwater"]),
            ("first/highwater", &["data"]),
            ("first/highwater", &["second/highwater"]),
        ];
        for (chosen, with_data) in cases {
            let (used, warnings) = start(chosen, with_data).unwrap();
            assert!(used == "first/highwater" && warnings.contains("from an earlier start"), "{used}: {warnings}");
        }
    }
}
