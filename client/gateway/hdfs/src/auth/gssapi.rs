//! The accepting side of the system's GSSAPI library (RFC 2744). The gateway loads the library on demand, so that the
//! program builds and runs without it.

#![expect(unsafe_code, reason = "the crates that wrap the accepting side link the library at build time")]

use std::ffi::{CString, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::{null, null_mut};
use std::sync::{Arc, LazyLock};
use std::{io, slice};

use libloading::Library;

use super::refusal;
use crate::exception::Result;

const LIBRARY: &str = "libgssapi_krb5.so.2";
/// Kerberos 5, and the variant of its OID that Windows sends.
const MECHANISMS: [&[u8]; 2] = [b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02", b"\x2a\x86\x48\x82\xf7\x12\x01\x02\x02"];
const NAME_OF_PRINCIPAL: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
const NAME_OF_SERVICE: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";
const USAGE_ACCEPT: c_int = 2;
/// The routine error whose cause only the minor status names.
const FAILURE: u32 = 13;
const STATUS_MAJOR: c_int = 1;
const STATUS_MINOR: c_int = 2;

type Raw = *mut c_void;
type Release = unsafe extern "C" fn(*mut u32, *mut Raw) -> u32;

#[repr(C)]
struct Buffer {
    len: usize,
    bytes: *const u8,
}

#[repr(C)]
struct Oid {
    len: u32,
    bytes: *const u8,
}

/// Pairs of a key and a value.
#[repr(C)]
struct Store {
    len: u32,
    pairs: *const [*const c_char; 2],
}

/// Every function takes the place for its minor status first, and returns its major status.
macro_rules! functions {
    ($($name:ident($($argument:ty),*);)*) => {
        #[allow(clippy::type_complexity)]
        struct Api {
            $($name: unsafe extern "C" fn(*mut u32, $($argument),*) -> u32,)*
            _library: Library,
        }

        fn load() -> std::result::Result<Api, libloading::Error> {
            // SAFETY: The library has no preconditions for loading, and the signatures are those of its headers.
            unsafe {
                let library = Library::new(LIBRARY)?;
                Ok(Api { $($name: *library.get(concat!("gss_", stringify!($name)).as_bytes())?,)* _library: library })
            }
        }
    };
}

functions! {
    import_name(*const Buffer, *const Oid, *mut Raw);
    display_name(Raw, *mut Buffer, *mut *const Oid);
    release_name(*mut Raw);
    acquire_cred_from(Raw, u32, Raw, c_int, *const Store, *mut Raw, *mut Raw, *mut u32);
    release_cred(*mut Raw);
    accept_sec_context(*mut Raw, Raw, *const Buffer, Raw, *mut Raw, *mut *const Oid, *mut Buffer, *mut u32, *mut u32, *mut Raw);
    delete_sec_context(*mut Raw, *mut Buffer);
    wrap(Raw, c_int, u32, *const Buffer, *mut c_int, *mut Buffer);
    unwrap(Raw, *const Buffer, *mut Buffer, *mut c_int, *mut u32);
    display_status(u32, c_int, *const Oid, *mut u32, *mut Buffer);
    release_buffer(*mut Buffer);
}

impl Buffer {
    fn of(bytes: &[u8]) -> Buffer {
        Buffer { len: bytes.len(), bytes: bytes.as_ptr() }
    }
}

impl Api {
    /// Runs a function, and returns what the library has put into the buffer. Supplementary statuses are errors too,
    /// because they report repeated and missing messages, and unfinished handshakes.
    fn call(&self, function: impl FnOnce(*mut u32, *mut Buffer) -> u32) -> Result<Vec<u8>> {
        let (code, kind) = match self.run(function) {
            (0, _, output) => return Ok(output),
            (major, minor, _) if minor == 0 || major >> 16 != FAILURE => (major, STATUS_MAJOR),
            (_, minor, _) => (minor, STATUS_MINOR),
        };
        // SAFETY: All pointers are valid for the call, and the mechanism is optional.
        let (.., text) =
            self.run(|minor, text| unsafe { (self.display_status)(minor, code, kind, null(), &mut 0, text) });
        Err(refusal(format!("Kerberos: {}", String::from_utf8_lossy(&text))))
    }

    fn run(&self, function: impl FnOnce(*mut u32, *mut Buffer) -> u32) -> (u32, u32, Vec<u8>) {
        let (mut minor, mut buffer, mut output) = (0, Buffer { len: 0, bytes: null() }, Vec::new());
        let major = function(&raw mut minor, &raw mut buffer);
        if !buffer.bytes.is_null() {
            // SAFETY: The library has allocated this many bytes, which are copied before they are released.
            unsafe {
                output.extend_from_slice(slice::from_raw_parts(buffer.bytes, buffer.len));
                (self.release_buffer)(&mut 0, &mut buffer);
            }
        }
        (major, minor, output)
    }
}

/// A name or a credential, with the function that releases it.
struct Handle(Raw, Release);

impl Drop for Handle {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: The library has created the handle, and this is its only owner.
            unsafe { (self.1)(&mut 0, &mut self.0) };
        }
    }
}

#[derive(Clone, Copy)]
pub enum Service {
    /// The gateway's principal.
    Rpc,
    /// Every `HTTP/HOST` in the keytab, so that a load balancer's name works too.
    Http,
}

pub struct Acceptor {
    api: &'static Api,
    keytab: CString,
    principal: String,
}

pub struct Accepted {
    pub context: Context,
    pub principal: String,
    /// Empty unless the client wants the gateway to authenticate too.
    pub reply: Vec<u8>,
}

impl Acceptor {
    pub fn new(keytab: &Path, principal: &str) -> io::Result<Acceptor> {
        static API: LazyLock<std::result::Result<Api, libloading::Error>> = LazyLock::new(load);
        let api = API.as_ref().map_err(|error| {
            io::Error::other(format!("Kerberos needs MIT's GSSAPI library (libgssapi-krb5-2 or krb5-libs): {error}"))
        })?;
        let keytab = CString::new([b"FILE:", keytab.as_os_str().as_bytes()].concat())?;
        Ok(Acceptor { api, keytab, principal: principal.to_owned() })
    }

    /// Fails if the keytab has no key for the service.
    pub fn check(&self, service: Service) -> Result<()> {
        self.credential(service).map(drop)
    }

    /// Checks a client's ticket. That reads the keytab and writes the replay cache, but does not contact the KDC.
    pub async fn accept(self: &Arc<Self>, service: Service, token: Vec<u8>) -> Result<Accepted> {
        let acceptor = self.clone();
        let accepted = tokio::task::spawn_blocking(move || acceptor.accept_blocking(service, &token)).await;
        accepted.map_err(refusal)?
    }

    fn credential(&self, service: Service) -> Result<Handle> {
        let (text, kind) = match service {
            Service::Rpc => (self.principal.as_str(), NAME_OF_PRINCIPAL),
            Service::Http => ("HTTP", NAME_OF_SERVICE),
        };
        let (api, none) = (self.api, null_mut::<c_void>());
        let (mut name, mut credential) = (Handle(none, api.release_name), Handle(none, api.release_cred));
        let kind = Oid { len: kind.len() as u32, bytes: kind.as_ptr() };
        // SAFETY: The library only reads the text and the OID, which outlive the call.
        api.call(|minor, _| unsafe { (api.import_name)(minor, &Buffer::of(text.as_bytes()), &kind, &mut name.0) })?;
        let pair = [c"keytab".as_ptr(), self.keytab.as_ptr()];
        let (store, out) = (Store { len: 1, pairs: &pair }, &raw mut credential.0);
        // SAFETY: The name and the store outlive the call, and the null arguments are optional.
        let acquired = api.call(|minor, _| unsafe {
            (api.acquire_cred_from)(minor, name.0, u32::MAX, none, USAGE_ACCEPT, &store, out, null_mut(), null_mut())
        });
        acquired.map_err(|cause| refusal(format!("the keytab has no usable key for {text} ({})", cause.message)))?;
        Ok(credential)
    }

    fn accept_blocking(&self, service: Service, token: &[u8]) -> Result<Accepted> {
        let (api, credential) = (self.api, self.credential(service)?);
        let mut context = Context { api, raw: null_mut() };
        let (mut client, mut mechanism) = (Handle(null_mut(), api.release_name), null::<Oid>());
        // SAFETY: All pointers are valid for the call, and the null arguments are optional.
        let reply = api.call(|minor, reply| unsafe {
            (api.accept_sec_context)(
                minor,
                &mut context.raw,
                credential.0,
                &Buffer::of(token),
                null_mut(),
                &mut client.0,
                &mut mechanism,
                reply,
                null_mut(),
                null_mut(),
                null_mut(),
            )
        })?;
        // SAFETY: The OID is null, or the library keeps it at least as long as the context.
        let mechanism = unsafe { mechanism.as_ref().map(|oid| slice::from_raw_parts(oid.bytes, oid.len as usize)) };
        // A plug-in such as NTLM has names that the KDC does not vouch for.
        if !mechanism.is_some_and(|oid| MECHANISMS.contains(&oid)) {
            return Err(refusal("the gateway accepts no GSSAPI mechanism other than Kerberos 5"));
        }
        // SAFETY: The name comes from the completed handshake, and its type is optional.
        let name = api.call(|minor, name| unsafe { (api.display_name)(minor, client.0, name, null_mut()) })?;
        let principal = String::from_utf8(name).map_err(|_| refusal("the principal's name is not UTF-8"))?;
        Ok(Accepted { context, principal, reply })
    }
}

/// The keys and sequence numbers of an authenticated connection.
pub struct Context {
    api: &'static Api,
    raw: Raw,
}

// SAFETY: The library lets any thread use a context, one at a time, which `&mut self` ensures.
unsafe impl Send for Context {}

impl Context {
    pub fn seal(&mut self, message: &[u8], encrypt: bool) -> Result<Vec<u8>> {
        self.transform(encrypt, |minor, encrypted, output| {
            // SAFETY: The context is established, and all pointers are valid for the call.
            unsafe { (self.api.wrap)(minor, self.raw, encrypt.into(), 0, &Buffer::of(message), encrypted, output) }
        })
    }

    /// Takes ownership, because the library may decrypt in place.
    pub fn open(&mut self, mut message: Vec<u8>, must_be_encrypted: bool) -> Result<Vec<u8>> {
        let input = Buffer { len: message.len(), bytes: message.as_mut_ptr() };
        self.transform(must_be_encrypted, |minor, encrypted, output| {
            // SAFETY: The context is established, and all pointers are valid for the call or optional.
            unsafe { (self.api.unwrap)(minor, self.raw, &input, output, encrypted, null_mut()) }
        })
    }

    fn transform(&self, private: bool, step: impl FnOnce(*mut u32, *mut c_int, *mut Buffer) -> u32) -> Result<Vec<u8>> {
        let mut encrypted = 0;
        let output = self.api.call(|minor, output| step(minor, &raw mut encrypted, output))?;
        if private && encrypted == 0 { Err(refusal("a message is not encrypted")) } else { Ok(output) }
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        if !self.raw.is_null() {
            // SAFETY: The library has created the context, and this is its only owner.
            unsafe { (self.api.delete_sec_context)(&mut 0, &mut self.raw, null_mut()) };
        }
    }
}
