// Nodemailer's pool, without a queue or a log. Sends until it is ended. Argument: the number of connections.
const maxConnections = +process.argv[2];
const pool = require("nodemailer").createTransport({
  pool: true,
  maxConnections,
  host: "localhost",
  port: +process.env.JOBRUNNER_SMTP_PORT,
  requireTLS: true,
  auth: { user: "bench", pass: "bench" },
});

async function send() {
  for (;;) await pool.sendMail({ from: "news@example.org", to: "reader@example.org", subject: "News", text: process.env.BENCH_TEXT });
}

for (let n = 0; n < maxConnections; n++) send();
