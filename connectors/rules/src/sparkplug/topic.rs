//! Topics of the form `spBv1.0/GROUP/KIND/NODE[/DEVICE]`.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    NodeBirth,
    NodeDeath,
    NodeData,
    NodeCommand,
    DeviceBirth,
    DeviceDeath,
    DeviceData,
    DeviceCommand,
}

impl Kind {
    pub fn is_birth(self) -> bool {
        matches!(self, Self::NodeBirth | Self::DeviceBirth)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topic<'t> {
    pub group: &'t str,
    pub kind: Kind,
    pub node: &'t str,
    /// Present exactly for the kinds that concern a device.
    pub device: Option<&'t str>,
}

impl<'t> Topic<'t> {
    /// `None` for any other topic, including those of `STATE` messages, which carry JSON.
    pub fn parse(topic: &'t str) -> Option<Self> {
        let mut levels = topic.strip_prefix("spBv1.0/")?.split('/');
        let group = levels.next()?;
        let kind = levels.next()?;
        let node = levels.next()?;
        let device = levels.next();
        let has_empty_level = group.is_empty() || node.is_empty() || device == Some("");
        if has_empty_level || levels.next().is_some() {
            return None;
        }
        let kind = match (kind, device) {
            ("NBIRTH", None) => Kind::NodeBirth,
            ("NDEATH", None) => Kind::NodeDeath,
            ("NDATA", None) => Kind::NodeData,
            ("NCMD", None) => Kind::NodeCommand,
            ("DBIRTH", Some(_)) => Kind::DeviceBirth,
            ("DDEATH", Some(_)) => Kind::DeviceDeath,
            ("DDATA", Some(_)) => Kind::DeviceData,
            ("DCMD", Some(_)) => Kind::DeviceCommand,
            _ => return None,
        };
        Some(Self {
            group,
            kind,
            node,
            device,
        })
    }
}
