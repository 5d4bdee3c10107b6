//! Sending a range of a block, or its checksum.

use bytes::{Buf, Bytes};
use dfs_client::{Caller, File, InodeId, OpenMode};

use super::{Connection, Failure, admit, packet, read_delimited};
use crate::checksum::{self, CHUNK_BYTES, Kind, Scheme};
use crate::exception::{Class, Exception};
use crate::fs::Pieces;
use crate::messages::{
    BlockChecksum, BlockHeader, BlockResponse, ChecksumBlock, ChecksumScheme, Number, ReadBlock, ReadInfo,
};
use crate::metrics::READ_BYTES;
use crate::server::{STREAM_DEADLINE, within};

const MD5_OF_CRCS: u64 = 1;
const COMPOSITE_CRC: u64 = 2;

impl Connection {
    pub(super) async fn read_block(&mut self) -> Result<(), Failure> {
        let ReadBlock { header, offset, len } = self.request::<ReadBlock>().await?;
        let end = offset.saturating_add(len);
        let file = self.open(&header.base, end).await?;
        let shared = self.shared.clone();
        let _admitted = admit(&shared.data.readers).await?;
        // A checksum covers a whole chunk, so the data must start at a chunk boundary.
        let mut offset = offset - offset % CHUNK_BYTES as u64;
        let mut pieces = Pieces::new(file, header.base.block.id + offset, end - offset);
        // Only an error in the first piece can still reach the client with its message.
        let mut piece = pieces.next().await?;
        let checksum = ChecksumScheme { kind: Kind::Crc32c as u32, chunk_bytes: CHUNK_BYTES as u32 };
        self.respond(BlockResponse { read: Some(ReadInfo { checksum, offset }), ..BlockResponse::default() }).await?;
        for sequence in 0.. {
            let data = piece.unwrap_or_default();
            let len = data.len() as u64;
            let packet = Bytes::from(packet::head(offset, sequence, &data)).chain(data);
            within(STREAM_DEADLINE, self.writer.send(packet)).await?;
            if len == 0 {
                break;
            }
            READ_BYTES.increment(len);
            offset += len;
            piece = pieces.next().await.map_err(Failure::Aborted)?;
        }
        // A client that wants to reuse the connection sends its status once it has consumed the data.
        let status = within(STREAM_DEADLINE, read_delimited::<Number>(&mut self.reader));
        self.shared.stop.run_until_cancelled(status).await.transpose()?;
        Ok(())
    }

    pub(super) async fn block_checksum(&mut self) -> Result<(), Failure> {
        let ChecksumBlock { header, kind } = self.request().await?;
        let (offset, len) = (header.block.id, header.block.len);
        let file = self.open(&header, len).await?;
        let shared = self.shared.clone();
        let _admitted = admit(&shared.data.readers).await?;
        if len > self.shared.fs.config.block_bytes {
            return Err(Class::IllegalArgument.with("the block is longer than this gateway's block size").into());
        }
        let scheme = Scheme::recorded(&shared.fs.dfs, file.inode()).await.map_err(Exception::from)?;
        let (kind, checksum) = match kind.map(|kind| kind.value) {
            Some(COMPOSITE_CRC) => (COMPOSITE_CRC, checksum::composite_crc(scheme.kind, &file, offset, len).await?),
            _ => (MD5_OF_CRCS, checksum::md5_of_crcs(scheme, &file, offset, len).await?),
        };
        let checksum = BlockChecksum {
            chunk_bytes: scheme.chunk_bytes as u32,
            chunks: len.div_ceil(scheme.chunk_bytes as u64),
            checksum,
            crc: scheme.kind as u32,
            kind: Number { value: kind },
        };
        Ok(self.respond(BlockResponse { checksum: Some(checksum), ..BlockResponse::default() }).await?)
    }

    /// Opens the file of a block, of which the first `len` bytes must exist.
    async fn open(&mut self, header: &BlockHeader, len: u64) -> Result<File, Failure> {
        let claims = self.claims(header, false).await?;
        let inode = InodeId(claims.inode);
        let file = match self.open.take() {
            Some(file) if file.inode() == inode && file.attr().version == claims.version => file,
            _ => {
                let root = Caller::ROOT;
                let opening = Box::pin(self.shared.fs.dfs.open(&root, inode, OpenMode::READ));
                self.shared.contact.guard(opening).await?.map_err(Exception::from)?
            }
        };
        let (end, size) = (header.block.id.saturating_add(len), file.attr().size_bytes);
        if end > size {
            let message = format!("the range ends at byte {end}, but the file has only {size}");
            return Err(Class::IllegalArgument.with(message).into());
        }
        file.charge_to(claims.uid);
        self.open = Some(file.clone());
        Ok(file)
    }
}
