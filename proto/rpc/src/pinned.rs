//! TLS for a machine that has no certificate yet, and knows only a hash of the cluster's roots: `deploy/dfs/JOIN.md`,
//! section 2. The caller sets the deadlines.

use std::io;
use std::sync::Arc;

use dfs_proto::limits::CONTROL_FRAME_MAX;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::pki::Authority;
use crate::pki::joining::server_certificate;
use crate::roots::Roots;
use crate::tls::provider;

/// No node or client has a certificate for this name, so only the holder of the authority's key can answer.
const SERVER_NAME: &str = "invitation.dfs.invalid";

/// A hash of the text of `ca.pem`.
pub type RootsHash = [u8; 16];

fn hash(roots: &[u8]) -> RootsHash {
    let full = blake3::derive_key("dfs 2026 join roots", roots);
    std::array::from_fn(|at| full[at])
}

#[derive(Clone)]
pub struct Acceptor {
    roots: Arc<str>,
    tls: TlsAcceptor,
}

impl Acceptor {
    pub fn new(authority: &Authority) -> io::Result<Acceptor> {
        let (cert, key) = server_certificate(authority, SERVER_NAME).map_err(io::Error::other)?;
        let config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(vec![cert], key))
            .map_err(io::Error::other)?;
        Ok(Acceptor { roots: authority.cert_pem().into(), tls: Arc::new(config).into() })
    }

    pub fn roots_hash(&self) -> RootsHash {
        hash(self.roots.as_bytes())
    }

    pub async fn accept(&self, mut stream: TcpStream) -> io::Result<Channel> {
        stream.set_nodelay(true)?;
        write_frame(&mut stream, self.roots.as_bytes()).await?;
        Ok(Channel(Box::new(self.tls.accept(stream).await?.into())))
    }
}

/// Carries frames of at most `CONTROL_FRAME_MAX` bytes.
pub struct Channel(Box<TlsStream<TcpStream>>);

impl Channel {
    /// Fails with `InvalidData` unless the server has the key of the pinned authority.
    pub async fn open(mut stream: TcpStream, pinned: RootsHash) -> io::Result<Channel> {
        stream.set_nodelay(true)?;
        let roots = read_frame(&mut stream).await?;
        if hash(&roots) != pinned {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "it has another certificate authority"));
        }
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(Roots::parse(&roots).map_err(io::Error::other)?.certs);
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .with_root_certificates(store)
            .with_no_client_auth();
        let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
        Ok(Channel(Box::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?.into())))
    }

    pub async fn send(&mut self, frame: &[u8]) -> io::Result<()> {
        write_frame(&mut self.0, frame).await
    }

    pub async fn receive(&mut self) -> io::Result<Vec<u8>> {
        read_frame(&mut self.0).await
    }
}

async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    stream.write_u32_le(checked(frame.len())? as u32).await?;
    stream.write_all(frame).await?;
    stream.flush().await
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; checked(stream.read_u32_le().await? as usize)?];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

fn checked(len: usize) -> io::Result<usize> {
    let too_long = || io::Error::new(io::ErrorKind::InvalidData, "a message is too long for this protocol");
    (len <= CONTROL_FRAME_MAX).then_some(len).ok_or_else(too_long)
}

#[cfg(test)]
mod tests {
    use dfs_proto::ClusterId;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_the_holder_of_the_pinned_authoritys_key_is_accepted() {
        let [real, other] = [(); 2].map(|()| Acceptor::new(&Authority::create(ClusterId([1; 16])).unwrap()).unwrap());
        let with_copied_roots = Acceptor { roots: real.roots.clone(), tls: other.tls.clone() };
        let refused = Some(io::ErrorKind::InvalidData);
        for (server, expected) in [(&real, None), (&other, refused), (&with_copied_roots, refused)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let accepted = server.accept(listener.accept().await.unwrap().0);
            let (opened, _) = tokio::join!(Channel::open(stream, real.roots_hash()), accepted);
            assert_eq!(opened.err().map(|error| error.kind()), expected);
        }
    }
}
