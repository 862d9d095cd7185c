//! Measures the limit of the load generator with a server that answers without doing anything. It
//! needs processor time too, so the limit is a little higher.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use anyhow::Result;
use bytes::{BufMut, Bytes, BytesMut};
use tokio::runtime::Runtime;
use znodefs::wire::{
    ConnectResponse, Decoder, Encode, OpCode, ReplyHeader, RequestHeader, Response, put_frame,
    take_frame,
};
use znodefs::{SessionId, Stat, Zxid};

use crate::compare::Settings;
use crate::compare::results::Results;
use crate::compare::shapes::Shape;
use crate::compare::workload::Workload;

/// Measures reads and writes.
pub fn measure(runtime: &Runtime, settings: &Settings, results: &mut Results) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // A client that disconnects ends its thread.
            std::thread::spawn(move || serve(stream));
        }
    });
    let servers = vec![address; 3];
    for reads in [100, 0] {
        let workload =
            Workload::start(runtime, &servers, None, settings.load, Shape::Paper(reads))?;
        results.set_generator_limit(reads, workload.rate(settings.duration));
        workload.stop(runtime);
    }
    Ok(())
}

fn serve(mut stream: TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    let data = Response::Data { data: Some(Bytes::from_static(&[0; 1024])), stat: Stat::default() };
    let mut buffer = vec![0; 1 << 16];
    let mut is_connected = false;
    loop {
        let count = stream.read(&mut buffer)?;
        if count == 0 {
            return Ok(());
        }
        input.put_slice(&buffer[..count]);
        while let Some(frame) = take_frame(&mut input, 1 << 20)? {
            if !is_connected {
                is_connected = true;
                let password = Bytes::from_static(&[0; 16]);
                let session_id = SessionId(1);
                let response = ConnectResponse {
                    timeout_ms: 30_000,
                    session_id,
                    password,
                    ..Default::default()
                };
                put_frame(&mut output, |out| response.encode(out));
                continue;
            }
            let header = RequestHeader::decode(&mut Decoder::new(&frame))?;
            put_frame(&mut output, |out| {
                ReplyHeader { xid: header.xid, zxid: Zxid(1), error: 0 }.encode(out);
                match OpCode::from_code(header.op_code) {
                    Some(OpCode::GetData) => data.encode(out),
                    Some(OpCode::SetData) => Stat::default().encode(out),
                    _ => {}
                }
            });
        }
        stream.write_all(&output)?;
        output.clear();
    }
}
