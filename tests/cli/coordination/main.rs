//! The commands `znode lock`, `elect`, `watch`, `wait` and `register`, also during restarts of the
//! replica.

mod elect;
mod ensemble;
mod hung_member;
mod kazoo;
mod library;
mod lock;
mod locks;
mod outage;
mod recipes;
mod recipes_contended;
mod recipes_lost;
mod register;
mod status;
mod terminal;
mod wait;
mod watch;
mod world;
