//! External clients: kazoo from PyPI and Debian's zkCli.sh. The same tests run on Debian's
//! ZooKeeper, which verifies their expectations.

mod certificates;
mod chains;
mod elections;
mod jaas;
mod kazoo;
mod kazoo_suite;
#[cfg(feature = "kerberos")]
mod kerberos;
mod long_lived;
mod mounted;
mod sasl;
mod secured;
mod stores;
mod tls;
mod zk_cli;
