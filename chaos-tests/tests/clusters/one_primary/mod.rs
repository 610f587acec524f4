//! Long faults, and ordinary events in an unlucky order. At most one server may acknowledge writes, no synchronous
//! commit may be lost, and a cluster with etcd and a good candidate must accept writes.

mod addresses;
mod etcd;
mod failsafe;
mod leases;
mod operators;
mod stalls;
