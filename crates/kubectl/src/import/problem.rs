//! Why an import does not start or continue.

use ballast_mover::report::{Cause, Failure};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Problem {
    #[error("an import needs one namespace; use -n instead of -A")]
    AllNamespaces,
    #[error("{kind} {name} does not exist")]
    Missing { kind: &'static str, name: String },
    #[error("the PVC is not bound, or it or its volume is being deleted")]
    NotBound,
    #[error("the PVC has a volume of Ballast already")]
    AlreadyBallast,
    #[error("StorageClass {class} has the provisioner {provisioner}; choose a class of Ballast's CSI driver")]
    ForeignClass { class: String, provisioner: String },
    #[error("the parameter {0} of the class depends on the PVC, but the volume is created for a temporary one")]
    TemplateInClass(String),
    #[error("the class is not valid: {0}")]
    BadClass(String),
    #[error("--size must be at least {0}")]
    TooSmall(String),
    #[error("the PVC or its volume has no valid size")]
    NoSize,
    #[error("the PVC has the finalizer {0}, which would keep it from being replaced")]
    Finalizer(String),
    #[error("the old volume is a hostPath without node affinity; pass --node with the node that has its data")]
    UnknownNode,
    #[error(
        "PersistentVolume {0} of the class has no claim, so the import could bind and erase it. Reserve it with a \
         claimRef, or delete it"
    )]
    UnclaimedVolume(String),
    #[error("Kubernetes has bound the existing PersistentVolume {0}, which the copy would erase; abort the import")]
    ReusedVolume(String),
    #[error("the PVC is both ReadWriteOnce and ReadOnlyMany, and Kubernetes cannot attach such a CSI volume")]
    AccessModes,
    #[error("the PVC is in use by pod {0}; stop it")]
    InUse(String),
    #[error("pod {0} has finished, but would keep the PVC from being replaced; delete it")]
    Held(String),
    #[error("found no single operator of Ballast to take the image from; pass --ballast-namespace or --image")]
    NoImage,
    #[error("an import into class {class} with size {size} is in progress")]
    OtherRequest { class: String, size: String },
    #[error("the import is being aborted")]
    Aborting,
    #[error("the copy is verified and the PVC is being replaced, so the import can only be finished")]
    TooLate,
    #[error("the PVC has no {0} import")]
    NoImport(&'static str),
    #[error("the import was aborted by another command")]
    Vanished,
    #[error("the annotation openebs.io/import of PersistentVolume {volume} is not valid: {why}")]
    BadRecord { volume: String, why: String },
    #[error("{0} was deleted or changed by someone else")]
    Disturbed(String),
    #[error(
        "something has created the PVC again, for PersistentVolume {0}. Pause the controller or GitOps tool that did \
         it, and delete that PVC. The old volume and the copy are retained"
    )]
    Recreated(String),
    #[error("pod {pod} failed: {failure}{}", advice(.failure.cause))]
    Mover { pod: String, failure: Failure },
    #[error("no progress for {time}. {last}")]
    Stalled { time: String, last: String },
    #[error("its steps keep being undone, perhaps by a controller that deletes or reverts the objects")]
    Undone,
}

fn advice(cause: Cause) -> &'static str {
    match cause {
        Cause::Full => ". Check the pools' free space, or abort and pass a larger --size",
        Cause::Denied => ". The pod may need --privileged",
        Cause::Mismatch => ". Check that nothing outside Kubernetes writes to the old volume",
        _ => "",
    }
}
