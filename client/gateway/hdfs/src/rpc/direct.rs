//! A gateway without ports, for the model test, whose virtual time rules out sockets.

use std::net::{Ipv4Addr, SocketAddr};

use dfs_client::{Dfs, HadoopCall};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::{PROTOCOL, execute, retries};
use crate::auth::login::{Login, Method};
use crate::config::Config;
use crate::fs::Fs;
use crate::messages::{MethodHeader, RequestHeader};
use crate::server::{Peer, Shared};

const SUPERUSER: &str = "hdfs";

pub struct DirectGateway(Shared);

impl DirectGateway {
    pub fn new(dfs: Dfs) -> DirectGateway {
        let config = Config { superuser: Some(SUPERUSER.to_owned()), ..Config::default() };
        DirectGateway(Shared::new(Fs::new(dfs, config), CancellationToken::new()))
    }

    pub fn dfs(&self) -> &Dfs {
        &self.0.fs.dfs
    }

    /// Runs one attempt at a call of the superuser. The argument is a protobuf message with its length in front.
    pub fn call(
        &self,
        call_id: i32,
        retry_count: i32,
        method: &str,
        argument: Vec<u8>,
    ) -> BoxFuture<'_, std::io::Result<Vec<u8>>> {
        let header = RequestHeader { kind: None, call_id, client_id: vec![1], retry_count: Some(retry_count) };
        let hadoop = HadoopCall::new(retries::attempt(SUPERUSER, &header, method, &argument));
        let method = MethodHeader { method: method.to_owned(), protocol: PROTOCOL.to_owned() };
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let peer = Peer { client: local.ip(), gateway: self.0.fs.config.own_endpoint(local) };
        let login = Login::new(Method::Simple, SUPERUSER.to_owned());
        Box::pin(async move { Ok(execute(&self.0, &peer, &login, &hadoop, &method, argument.into()).await??) })
    }
}
