//! The cores of the node in `power-dm`, and the kind of its guest's disks.

/// The CPUs of a guest, unless the node has more cores.
const GUEST_CPUS_MIN: u16 = 2;

/// The hardware options of `power-dm`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Hardware {
    /// Cores of the node; a guest gets as many CPUs, and at least two [default: 1; with --dual 2]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=16))]
    pub(super) cores: Option<u16>,
    /// In a guest, use an emulated NVMe drive with a volatile cache and FUA writes instead of virtio disks
    #[arg(long, requires = "guest", conflicts_with = "loops")]
    pub(super) nvme: bool,
}

impl Hardware {
    pub(super) fn guest_cpus(&self) -> u16 {
        self.cores.unwrap_or(0).max(GUEST_CPUS_MIN)
    }

    /// The guest's names of the disk and of the write log.
    pub(super) fn guest_devices(&self) -> [&'static str; 2] {
        match self.nvme {
            true => ["/dev/nvme0n1", "/dev/nvme0n2"],
            false => ["/dev/vda", "/dev/vdb"],
        }
    }

    /// QEMU's `-device` values for the drives `disk` and `log`.
    pub(super) fn qemu_devices(&self) -> &'static [&'static str] {
        match self.nvme {
            // Two controllers would get their numbers in the order in which the kernel probes them.
            true => &[
                "nvme,id=nvme,serial=ankusa",
                "nvme-ns,bus=nvme,drive=disk,nsid=1",
                "nvme-ns,bus=nvme,drive=log,nsid=2",
            ],
            false => &["virtio-blk-pci,drive=disk", "virtio-blk-pci,drive=log"],
        }
    }
}
