//! Runs a query against a server that sends a scripted response.

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::*;

const MIB: usize = 1 << 20;

fn message(tag: u8, body: &[u8]) -> Vec<u8> {
    let length = body.len() as u32 + 4;
    [&[tag][..], &length.to_be_bytes(), body].concat()
}

fn ready() -> Vec<u8> {
    message(b'Z', b"I")
}

fn description(types: &[u32]) -> Vec<u8> {
    let mut body = (types.len() as u16).to_be_bytes().to_vec();
    for oid in types {
        body.extend(b"name\0");
        body.extend([0; 6]);
        body.extend(oid.to_be_bytes());
        body.extend([0; 8]);
    }
    message(b'T', &body)
}

/// A complete response with one column of text.
fn rows(count: usize, value: &str) -> Vec<u8> {
    let length = (value.len() as u32).to_be_bytes();
    let row = message(b'D', &[&[0, 1][..], &length, value.as_bytes()].concat());
    [description(&[Type::TEXT.oid()]), row.repeat(count), ready()].concat()
}

async fn skip_packet(socket: &mut TcpStream) -> io::Result<()> {
    let length = socket.read_u32().await?;
    let mut body = vec![0; length as usize - 4];
    socket.read_exact(&mut body).await?;
    Ok(())
}

/// Declines TLS, and answers each request with the next response.
async fn serve(listener: TcpListener, responses: Vec<Vec<u8>>) -> io::Result<u64> {
    let (mut socket, _) = listener.accept().await?;
    skip_packet(&mut socket).await?;
    socket.write_all(b"N").await?;
    skip_packet(&mut socket).await?;
    socket.write_all(&message(b'R', &[0; 4])).await?;
    socket.write_all(&ready()).await?;
    for response in responses {
        // A request ends with Sync.
        let mut tag = 0;
        while tag != b'S' {
            tag = socket.read_u8().await?;
            skip_packet(&mut socket).await?;
        }
        socket.write_all(&response).await?;
    }
    socket.shutdown().await?;
    copy(&mut socket, &mut sink()).await
}

async fn pool(ssl_mode: SslMode, responses: Vec<Vec<u8>>) -> Pool {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(serve(listener, responses));
    let options = PoolOptions {
        servers: vec![("127.0.0.1", port)],
        database: "db",
        user: "user",
        password: None,
        ssl_mode,
        tls: TlsOptions::from_files(None, None),
        access: Access::ReadOnly,
        timeout: Duration::from_secs(60),
        max_size: 1,
    };
    Pool::new(&options).unwrap()
}

async fn query(connection: &Connection) -> Result<Vec<Row>, Error> {
    connection.client.query_typed("SELECT", &[]).await
}

async fn respond_with(response: Vec<u8>) -> Result<Vec<Row>, Error> {
    let pool = pool(SslMode::Prefer, vec![response]).await;
    let connection = pool.open(pool.unlimited_route(), ()).await.unwrap();
    query(&connection).await
}

#[tokio::test]
async fn hostile_response_fails_the_request_with_its_cause() {
    for (response, cause) in [
        (description(&[25, 999_999]), "type that is not built in"),
        (description(&[25; 100]), "too many columns"),
        (b"D\x7f\xff\xff\xff".to_vec(), "message is too large"),
        (message(b'E', &b"Ma\0".repeat(MIB)), "message is too large"),
        (b"D\0\0\0\0".to_vec(), "malformed"),
        (rows(10_000, ""), "response is too large"),
        (rows(4, &"a".repeat(MIB / 2)), "response is too large"),
    ] {
        let error = respond_with(response).await.unwrap_err();
        let error = error.as_db_error().expect(cause);
        assert_eq!(error.code().code(), "08P01");
        assert!(error.message().contains(cause), "{error}");
    }
}

#[tokio::test]
async fn notices_of_any_size_and_number_do_not_fail_a_request() {
    let notice = |text: &str| message(b'N', format!("SNOTICE\0C00000\0M{text}\0\0").as_bytes());
    let large = notice(&"a".repeat(2 * MIB));
    let many = notice("a").repeat(10_000);
    let found = respond_with([large, many, rows(1, "a")].concat()).await;
    assert_eq!(found.unwrap()[0].get::<_, &str>(0), "a");
}

#[tokio::test]
async fn error_that_quotes_a_large_value_is_shortened_and_keeps_its_fields() {
    let body = format!("SERROR\0C22P02\0M{}\0Rlast\0\0", "é".repeat(MIB));
    let response = [message(b'E', body.as_bytes()), ready()].concat();
    let error = respond_with(response).await.unwrap_err();
    let error = error.as_db_error().unwrap();
    assert_eq!(error.code().code(), "22P02");
    assert_eq!(error.routine(), Some("last"));
    assert!(error.message().starts_with('é'));
    assert!(error.message().len() < 8 << 10);
}

#[tokio::test]
async fn server_without_tls_is_refused_if_that_is_required() {
    let pool = pool(SslMode::Require, Vec::new()).await;
    let error = pool.open(pool.unlimited_route(), ()).await.err().unwrap();
    let cause = error.into_source().unwrap();
    assert_eq!(cause.to_string(), "server does not support TLS");
}

#[tokio::test]
async fn expected_rows_are_allowed_in_each_response_until_the_connection_is_put_back() {
    let response = rows(4_096, &"a".repeat(1_000));
    let pool = pool(SslMode::Prefer, vec![response; 3]).await;
    let connection = pool.open(pool.unlimited_route(), ()).await.unwrap();
    connection.expect_rows(4_096, 4_096 * 1_000);
    for _ in 0..2 {
        assert_eq!(query(&connection).await.unwrap().len(), 4_096);
    }
    pool.put_back(connection);
    let connection = pool.take_idle().unwrap();
    let error = query(&connection).await.unwrap_err();
    assert_eq!(error.code().unwrap().code(), "08P01");
}
