//! The runtime for quinn: UDP sockets, and tokio's tasks and timers.
//!
//! The sockets cause no needless wake-ups (`readiness.rs`). A busy connection sends only after the other ready tasks
//! have run, and then sends as much as it can at once. Each connection has an `outbox` and each socket an `inbox`,
//! which convert between quinn's packets and the kernel's datagrams.

mod datagram_batch;
pub(crate) mod fragment;
mod inbox;
#[cfg(test)]
pub(crate) mod modelled_link;
mod outbox;
pub(crate) mod shared_port;

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use dfs_proto::Plane;
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};

use crate::inline::{self, Work};
use crate::readiness::{Readable, Room, readable};
use crate::route;
use crate::task_time::log_task_time;
use datagram_batch::Head;
use fragment::PACKET_MAX;
use inbox::{BATCH_BYTES_MAX, Inbox};
use outbox::{Outbox, Wire};
use shared_port::SharedPort;

/// Limits the connection whose task is running to packets that fit one datagram. quinn has no API for that, so longer
/// packets are dropped until `until`. quinn sees a smaller path MTU, and adapts within four round trips.
pub(crate) fn cut_nothing_until(until: Instant) {
    Outbox::running(|outbox| outbox.cut_nothing_until(until));
}

/// The quinn runtime of one endpoint.
#[derive(Default, Debug)]
pub(crate) struct QuicRuntime {
    socket: OnceLock<Arc<Socket>>,
    /// The first task that quinn starts receives the endpoint's datagrams. Each later one drives a connection.
    has_endpoint: AtomicBool,
    /// A namenode's handlers can wait for its database, so its endpoints have no inline tasks.
    serves_metadata: bool,
    shared_port: Option<Arc<SharedPort>>,
}

impl QuicRuntime {
    pub fn accepting(planes: &[Plane], shared_port: Option<Arc<SharedPort>>) -> QuicRuntime {
        let serves_metadata = planes.iter().any(|plane| *plane != Plane::Data);
        QuicRuntime { serves_metadata, shared_port, ..QuicRuntime::default() }
    }
}

impl Runtime for QuicRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let task = |work: Work| if self.serves_metadata { work } else { inline::task(work) };
        match self.socket.get() {
            Some(socket) if self.has_endpoint.swap(true, Ordering::Relaxed) => {
                let driver = log_task_time("connection", Box::pin(Driver::new(future, socket.clone())));
                crate::relocate::spawn(after_ready_tasks(task(driver)));
            }
            _ => TokioRuntime.spawn(task(log_task_time("socket", future))),
        }
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = Arc::new(Socket { shared_port: self.shared_port.clone(), ..Socket::new(socket)? });
        self.socket.set(socket.clone()).map_err(|_| io::Error::other("the endpoint already has a socket"))?;
        Ok(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// After a pause this long, a connection's task is polled `PROMPT_POLLS` times without a yield. That is enough for one
/// message and its acknowledgement.
const PAUSE: Duration = Duration::from_millis(100);
const PROMPT_POLLS: u8 = 4;

/// Decides whether a connection's task yields before a poll. A yield wakes another thread, and a connection that is
/// nearly idle has no answers to combine.
struct Polls {
    last: Instant,
    prompt: u8,
}

impl Polls {
    fn yields(&mut self, now: Instant) -> bool {
        let has_paused = now.saturating_duration_since(self.last) >= PAUSE;
        let prompt = if has_paused { PROMPT_POLLS } else { self.prompt };
        *self = Polls { last: now, prompt: prompt.saturating_sub(1) };
        prompt == 0
    }
}

/// Yields before each poll of a busy connection's task. The first write wakes that task, and tokio runs the task that was
/// woken last first, so each answer would otherwise leave in a datagram of its own.
fn after_ready_tasks(mut work: Work) -> Work {
    let (mut yields, mut polls) = (false, None::<Polls>);
    Box::pin(std::future::poll_fn(move |context| {
        yields = !yields && {
            let now = Instant::now();
            polls.get_or_insert(Polls { last: now, prompt: 0 }).yields(now)
        };
        if yields {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        work.as_mut().poll(context)
    }))
}

/// The task of a connection.
struct Driver {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    socket: Arc<Socket>,
    outbox: Outbox,
    /// Waits until the socket can take the outbox's remaining datagrams.
    room: Room,
}

impl Driver {
    fn new(future: Pin<Box<dyn Future<Output = ()> + Send>>, socket: Arc<Socket>) -> Driver {
        Driver { future, socket, outbox: Outbox::new(), room: Room::default() }
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Driver { future, socket, outbox, room } = &mut *self;
        let ended = loop {
            let before = outbox.segments();
            let polled = outbox.while_running(|| future.as_mut().poll(context));
            if polled.is_ready() || !outbox.wants_more(outbox.segments().saturating_sub(before)) {
                break polled;
            }
        };
        if outbox.flush(&**socket).is_ok() {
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
    /// Signals that datagrams have arrived.
    arrived: Readable,
    /// Only the endpoint's task locks it.
    inbox: Mutex<Inbox>,
    /// A send has just found the buffer full, and no task has polled for space since.
    is_full: AtomicBool,
    shared_port: Option<Arc<SharedPort>>,
}

impl Socket {
    fn new(inner: UdpSocket) -> io::Result<Socket> {
        inner.set_nonblocking(true)?;
        let (state, arrived) = (UdpSocketState::new((&inner).into())?, readable(&inner)?);
        let (inbox, is_full) = (Mutex::new(Inbox::new()), AtomicBool::new(false));
        Ok(Socket { inner, state, arrived, inbox, is_full, shared_port: None })
    }

    /// Receives the packets that the kernel has given to this socket.
    fn poll_arrived(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut inbox = self.inbox.lock();
        while inbox.is_empty() {
            ready!(self.arrived.poll_read_ready(context))?;
            // An error concerns only one datagram, and the next may be valid.
            let _ =
                inbox.fill(|rooms, meta| self.arrived.try_io(|| self.state.recv((&self.inner).into(), rooms, meta)));
        }
        // Fragments that complete no packet count as one empty packet. quinn yields after a number of packets, and
        // would otherwise never yield during a flood of such fragments.
        meta[0] = RecvMeta::default();
        let taken = buffers.iter_mut().zip(meta).map_while(|(room, meta)| {
            *meta = inbox.take(room)?;
            inline::count_bytes(meta.len);
            Some(())
        });
        Poll::Ready(Ok(taken.count().max(1)))
    }

    /// Call this after a send would have blocked. When it is ready, the socket may accept data again.
    fn poll_room(&self, room: &mut Room, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_full.store(false, Ordering::Relaxed);
        room.poll(&self.inner, context)
    }
}

impl Wire for Socket {
    fn send(&self, batch: &Transmit<'_>) -> io::Result<()> {
        inline::count_bytes(batch.contents.len());
        let sent = self.state.send((&self.inner).into(), batch);
        if sent.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            self.is_full.store(true, Ordering::Relaxed);
        }
        sent
    }

    fn segments_max(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn datagram_max(&self, head: &Head) -> usize {
        route::datagram_max(head.destination.ip())
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Socket>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Sender { socket: self, room: Room::default() })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // The endpoint's own replies to unknown peers are short, and need no outbox.
        Outbox::running(|outbox| outbox.take(transmit, self)).unwrap_or_else(|| self.send(transmit))
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let Some(port) = &self.shared_port else { return self.poll_arrived(context, buffers, meta) };
        // The other half is for the packets that other sockets pass on, so that neither kind starves.
        let half = buffers.len().div_ceil(2);
        let filled = match self.poll_arrived(context, &mut buffers[..half], meta) {
            Poll::Ready(filled) => filled?,
            Poll::Pending => 0,
        };
        port.exchange(context, buffers, meta, filled)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    /// quinn sizes each of its receive buffers for this many maximum-size packets.
    fn max_receive_segments(&self) -> usize {
        BATCH_BYTES_MAX.div_ceil(PACKET_MAX.into())
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Lets a connection wait until the socket can send.
#[derive(Debug)]
struct Sender {
    socket: Arc<Socket>,
    room: Room,
}

impl UdpPoller for Sender {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Sender { socket, room } = &mut *self;
        // quinn calls this before each datagram, even if the socket has space.
        if !room.is_waited_for() && !socket.is_full.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        socket.poll_room(room, context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    fn open(quic_runtime: &QuicRuntime) -> Arc<dyn AsyncUdpSocket> {
        quic_runtime.wrap_udp_socket(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap()
    }

    #[test]
    fn only_the_first_polls_after_a_pause_do_not_yield() {
        let mut now = Instant::now();
        let mut polls = Polls { last: now, prompt: 0 };
        let mut yields_after = |gap: Duration| {
            now += gap;
            polls.yields(now)
        };
        assert!((0..100).all(|_| yields_after(PAUSE / 2)));
        assert!(!yields_after(PAUSE));
        assert_eq!((0..100).filter(|_| !yields_after(PAUSE / 20)).count(), usize::from(PROMPT_POLLS - 1));
    }

    #[tokio::test]
    async fn a_connection_sends_when_all_who_are_ready_have_written() {
        let (quic_runtime, order) = (QuicRuntime::default(), Arc::new(Mutex::new(Vec::new())));
        let _socket = open(&quic_runtime);
        let noting = |what: &'static str| {
            let order = order.clone();
            Box::pin(async move { order.lock().push(what) })
        };
        quic_runtime.spawn(noting("endpoint"));
        quic_runtime.spawn(noting("connection"));
        tokio::spawn(noting("answer"));
        tokio::spawn(noting("another answer")).await.unwrap();
        tokio::task::yield_now().await;
        assert_eq!(*order.lock(), ["endpoint", "answer", "another answer", "connection"]);
    }

    #[tokio::test]
    async fn what_a_connection_sends_in_one_go_arrives_in_one_piece() {
        let (near, far) = (QuicRuntime::default(), QuicRuntime::default());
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
        let (near, far) = (QuicRuntime::default(), QuicRuntime::default());
        let (_, peer) = (open(&near), open(&far));
        let socket = near.socket.get().unwrap();
        let mut driver = Driver::new(Box::pin(std::future::pending()), socket.clone());
        let destination = peer.local_addr().unwrap();
        let contents = [7; 10 * 1000];
        let transmit = Transmit { destination, ecn: None, contents: &contents, segment_size: Some(1000), src_ip: None };
        driver.outbox.take(&transmit, &**socket).unwrap();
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
    async fn a_fragment_that_completes_nothing_counts_as_work() {
        let socket = open(&QuicRuntime::default());
        let first = fragment::cut(&[7; 2000], 0, 1472).next().unwrap();
        let stranger = UdpSocket::bind("127.0.0.1:0").unwrap();
        stranger.send_to(&[&first.header, first.bytes].concat(), socket.local_addr().unwrap()).unwrap();
        let (mut buffer, mut meta) = (vec![0; 1 << 16], [RecvMeta { len: 9, ..RecvMeta::default() }]);
        let mut buffers = [IoSliceMut::new(&mut buffer)];
        assert_eq!(poll_fn(|context| socket.poll_recv(context, &mut buffers, &mut meta)).await.unwrap(), 1);
        assert_eq!(meta[0].len, 0);
    }

    #[tokio::test]
    async fn room_is_waited_for_when_there_was_none() {
        let socket = Arc::new(Socket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap());
        let mut sender = Sender { socket: socket.clone(), room: Room::default() };
        let mut context = Context::from_waker(std::task::Waker::noop());
        assert!(Pin::new(&mut sender).poll_writable(&mut context).is_ready());
        socket.is_full.store(true, Ordering::Relaxed);
        assert!(Pin::new(&mut sender).poll_writable(&mut context).is_pending(), "the kernel has not been asked");
        poll_fn(|context| Pin::new(&mut sender).poll_writable(context)).await.unwrap();
        assert!(!sender.room.is_waited_for());
    }
}
