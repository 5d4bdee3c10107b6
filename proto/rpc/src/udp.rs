//! What QUIC runs on: UDP sockets, which wake nobody who does not wait (`readiness.rs`), and tokio's tasks and timers, where
//! a connection sends when everybody else has had his turn, and then as much as it can at once (`train.rs`).

mod train;

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};

use crate::readiness::{Readable, Room, readable};
use train::Train;

/// For one endpoint.
#[derive(Default, Debug)]
pub(crate) struct Surroundings {
    socket: OnceLock<Arc<Socket>>,
    /// The first task that quinn starts takes in the endpoint's datagrams, each other one drives a connection.
    has_endpoint: AtomicBool,
}

impl Runtime for Surroundings {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        match self.socket.get() {
            Some(socket) if self.has_endpoint.swap(true, Ordering::Relaxed) => {
                TokioRuntime.spawn(Box::pin(Driver::new(future, socket.clone())));
            }
            _ => TokioRuntime.spawn(future),
        }
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        socket.set_nonblocking(true)?;
        let state = UdpSocketState::new((&socket).into())?;
        let arrived = readable(&socket)?;
        let socket = Arc::new(Socket { arrived, inner: socket, state, is_full: AtomicBool::new(false) });
        self.socket.set(socket.clone()).map_err(|_| io::Error::other("an endpoint keeps its socket"))?;
        Ok(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// The task of a connection, which lets those go first who are ready when it is woken. The first bytes that are written
/// wake it, and tokio runs next what was woken last: each answer would leave in a datagram of its own while others are about
/// to be written, and one with many of them costs either side hardly more.
struct Driver {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    has_given_way: bool,
    socket: Arc<Socket>,
    train: Train,
    /// For the train, if the socket has not taken it.
    room: Room,
}

impl Driver {
    fn new(future: Pin<Box<dyn Future<Output = ()> + Send>>, socket: Arc<Socket>) -> Driver {
        Driver { future, has_given_way: false, socket, train: Train::default(), room: Room::default() }
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Driver { future, has_given_way, socket, train, room } = &mut *self;
        *has_given_way = !*has_given_way;
        if *has_given_way {
            // Who wakes himself goes to the end of the queue.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let ended = loop {
            let before = train.segments();
            let polled = train.while_running(|| future.as_mut().poll(context));
            if polled.is_ready() || !train.wants_more(train.segments().saturating_sub(before)) {
                break polled;
            }
        };
        if socket.depart(train).is_ok() {
            *room = Room::default();
        } else if ended.is_pending() && socket.poll_room(room, context).is_ready() {
            context.waker().wake_by_ref();
        }
        ended
    }
}

#[derive(Debug)]
struct Socket {
    inner: UdpSocket,
    state: UdpSocketState,
    /// Says when there is something to receive.
    arrived: Readable,
    /// It has just refused to take more, and nobody has looked since.
    is_full: AtomicBool,
}

impl Socket {
    fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.state.send((&self.inner).into(), transmit);
        if sent.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            self.is_full.store(true, Ordering::Relaxed);
        }
        sent
    }

    /// To be asked when it has taken nothing. It may take something when this is ready.
    fn poll_room(&self, room: &mut Room, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_full.store(false, Ordering::Relaxed);
        room.poll(&self.inner, context)
    }

    /// Sends what has been gathered. It stays if there is no room for it.
    fn depart(&self, train: &mut Train) -> io::Result<()> {
        if let Some(transmit) = train.transmit() {
            self.send(&transmit)?;
            train.clear();
        }
        Ok(())
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Socket>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Sender { socket: self, room: Room::default() })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let segments_max = self.state.max_gso_segments();
        let taken = Train::running(|train| {
            let follows = train.takes(transmit, segments_max);
            if !follows {
                self.depart(train)?;
            }
            Ok::<_, io::Error>(follows || train.takes(transmit, segments_max))
        });
        match taken.transpose()? {
            Some(true) => Ok(()),
            _ => self.send(transmit),
        }
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.arrived.poll_read_ready(context))?;
            // Whatever else is wrong with one datagram, the next may be right.
            if let Ok(received) = self.arrived.try_io(|| self.state.recv((&self.inner).into(), buffers, meta)) {
                return Poll::Ready(Ok(received));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// A connection that may have to wait until it can send.
#[derive(Debug)]
struct Sender {
    socket: Arc<Socket>,
    room: Room,
}

impl UdpPoller for Sender {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Sender { socket, room } = &mut *self;
        // Asked before each datagram, also where there is room.
        if !room.is_waited_for() && !socket.is_full.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        socket.poll_room(room, context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use parking_lot::Mutex;

    use super::*;

    fn open(surroundings: &Surroundings) -> Arc<dyn AsyncUdpSocket> {
        surroundings.wrap_udp_socket(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap()
    }

    #[tokio::test]
    async fn a_connection_sends_when_all_who_are_ready_have_written() {
        let (surroundings, order) = (Surroundings::default(), Arc::new(Mutex::new(Vec::new())));
        let _socket = open(&surroundings);
        let noting = |what: &'static str| {
            let order = order.clone();
            Box::pin(async move { order.lock().push(what) })
        };
        surroundings.spawn(noting("endpoint"));
        surroundings.spawn(noting("connection"));
        tokio::spawn(noting("answer"));
        tokio::spawn(noting("another answer")).await.unwrap();
        tokio::task::yield_now().await;
        assert_eq!(*order.lock(), ["endpoint", "answer", "another answer", "connection"]);
    }

    #[tokio::test]
    async fn what_a_connection_sends_in_one_go_arrives_in_one_piece() {
        let (near, far) = (Surroundings::default(), Surroundings::default());
        let (socket, peer) = (open(&near), open(&far));
        let destination = peer.local_addr().unwrap();
        near.spawn(Box::pin(async {}));
        near.spawn(Box::pin(async move {
            for turn in 0..4 {
                let contents = [turn; 10 * 1000];
                let transmit =
                    Transmit { destination, ecn: None, contents: &contents, segment_size: Some(1000), src_ip: None };
                socket.try_send(&transmit).unwrap();
                if turn % 2 == 1 {
                    // As quinn does after twenty datagrams.
                    tokio::task::yield_now().await;
                }
            }
        }));
        let (mut buffer, mut meta) = (vec![0; 1 << 16], [RecvMeta::default()]);
        let mut buffers = [IoSliceMut::new(&mut buffer)];
        assert_eq!(poll_fn(|context| peer.poll_recv(context, &mut buffers, &mut meta)).await.unwrap(), 1);
        assert_eq!((meta[0].len, meta[0].stride), (40_000, 1000));
        let turns: Vec<_> = buffer[..40_000].chunks(10_000).map(|chunk| (chunk[0], chunk[9_999])).collect();
        assert_eq!(turns, [(0, 0), (1, 1), (2, 2), (3, 3)]);
    }

    #[tokio::test]
    async fn what_there_was_no_room_for_leaves_later_and_nobody_waits_any_more() {
        let (near, far) = (Surroundings::default(), Surroundings::default());
        let (_, peer) = (open(&near), open(&far));
        let socket = near.socket.get().unwrap();
        let mut driver = Driver::new(Box::pin(std::future::pending()), socket.clone());
        let destination = peer.local_addr().unwrap();
        let contents = [7; 10 * 1000];
        let transmit = Transmit { destination, ecn: None, contents: &contents, segment_size: Some(1000), src_ip: None };
        assert!(driver.train.takes(&transmit, 64));
        let mut context = Context::from_waker(std::task::Waker::noop());
        assert!(socket.poll_room(&mut driver.room, &mut context).is_pending());
        for _ in 0..2 {
            assert!(Pin::new(&mut driver).poll(&mut context).is_pending());
        }
        assert!(!driver.room.is_waited_for());
        let (mut buffer, mut meta) = (vec![0; 1 << 16], [RecvMeta::default()]);
        let mut buffers = [IoSliceMut::new(&mut buffer)];
        assert_eq!(poll_fn(|context| peer.poll_recv(context, &mut buffers, &mut meta)).await.unwrap(), 1);
        assert_eq!(meta[0].len, contents.len());
    }

    #[tokio::test]
    async fn room_is_waited_for_when_there_was_none() {
        let inner = UdpSocket::bind("127.0.0.1:0").unwrap();
        inner.set_nonblocking(true).unwrap();
        let (state, arrived) = (UdpSocketState::new((&inner).into()).unwrap(), readable(&inner).unwrap());
        let socket = Arc::new(Socket { inner, state, arrived, is_full: AtomicBool::new(false) });
        let mut sender = Sender { socket: socket.clone(), room: Room::default() };
        let mut context = Context::from_waker(std::task::Waker::noop());
        assert!(Pin::new(&mut sender).poll_writable(&mut context).is_ready());
        socket.is_full.store(true, Ordering::Relaxed);
        assert!(Pin::new(&mut sender).poll_writable(&mut context).is_pending(), "the kernel has not been asked");
        poll_fn(|context| Pin::new(&mut sender).poll_writable(context)).await.unwrap();
        assert!(!sender.room.is_waited_for());
    }
}
