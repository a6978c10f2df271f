//! MQTT over everything that a listener can be, through real sockets.

mod certificates;
mod everywhere;
mod rates;
mod web_sockets;
