"""The Nexmark queries, in the forms that the suite for Flink SQL uses. streamlog and Flink run the same text."""

from typing import NamedTuple

COLUMNS = {
    "person": "id BIGINT, name STRING, email_address STRING, credit_card STRING, city STRING, state STRING, "
    "date_time TIMESTAMP(3), extra STRING",
    "auction": "id BIGINT, item_name STRING, description STRING, initial_bid BIGINT, reserve BIGINT, "
    "date_time TIMESTAMP(3), expires TIMESTAMP(3), seller BIGINT, category BIGINT, extra STRING",
    "bid": "auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, date_time TIMESTAMP(3), "
    "extra STRING",
}
TABLES = {"people": "person", "auctions": "auction"}
"""The tables whose primary key is `id`, and the kind of event that each holds."""
WATERMARK = "WATERMARK FOR date_time AS date_time - INTERVAL '4' SECOND"


class Query(NamedTuple):
    """A query, and what is needed to check its result."""

    title: str
    select: str
    is_table: bool = False
    """Whether results are updated, instead of only appended."""
    is_bounded: bool = False
    """Whether the state that it needs is independent of the number of events."""
    reference: str | None = None
    """The query for DuckDB, if that cannot run `select`."""
    window_id: str | None = None
    """For windows that are emitted when they close: a column that is negative for the closing events."""
    checked: str = "SELECT * FROM result"
    """The part of the result that must equal the reference. It leaves out what depends on ties or the clock."""
    candidates: str | None = None
    """If ties allow several results: all rows that a result may have, apart from their ranks."""

    def statement(self, name: str) -> str:
        """Return the statement that creates the query in streamlog."""
        emit = " EMIT FINAL" if self.window_id else ""
        return f"CREATE {'TABLE' if self.is_table else 'STREAM'} {name} AS {self.select}{emit}"


def time_columns(kind: str) -> list[str]:
    """Return the names of the TIMESTAMP columns of a kind of event."""
    return [column.split()[0] for column in COLUMNS[kind].split(", ") if "TIMESTAMP" in column]


def count_char(text: str, letter: str) -> int:
    """Count the occurrences of a letter. This is the user-defined function of q14."""
    return text.count(letter)


def _by_price(count: str, name: str) -> str:
    return f"""{count} AS all_{name},
        {count} FILTER (WHERE price < 10000) AS low_{name},
        {count} FILTER (WHERE price >= 10000 AND price < 1000000) AS middle_{name},
        {count} FILTER (WHERE price >= 1000000) AS high_{name}"""


def _tumble(source: str, time: str = "date_time") -> str:
    return f"TABLE(TUMBLE(TABLE {source}, DESCRIPTOR({time}), INTERVAL '10' SECOND))"


_DAY = "DATE_FORMAT(date_time, 'yyyy-MM-dd')"
_MINUTE = "DATE_FORMAT(date_time, 'HH:mm')"
_BIDS = _by_price("COUNT(*)", "bids")
_PARTICIPANTS = (
    f"{_by_price('COUNT(DISTINCT bidder)', 'bidders')}, {_by_price('COUNT(DISTINCT auction)', 'auctions')}"
)
_VALID_BIDS = "auction a, bid b WHERE a.id = b.auction AND b.date_time BETWEEN a.date_time AND a.expires"
_HOP = "TABLE(HOP(TABLE bid, DESCRIPTOR(date_time), INTERVAL '2' SECOND, INTERVAL '10' SECOND))"
_TEN_SECONDS = "time_bucket(INTERVAL 10 SECOND, date_time)"
_AUCTION_AND_BID = "a.*, b.auction, b.bidder, b.price, b.date_time AS bid_time, b.extra AS bid_extra"
_CHANNEL_ID = "REGEXP_EXTRACT(url, '(&|^)channel_id=([^&]*)', 2)"
_Q3 = """SELECT p.name, p.city, p.state, a.id FROM {} AS a INNER JOIN {} AS p ON a.seller = p.id
    WHERE a.category = 10 AND (p.state = 'OR' OR p.state = 'ID' OR p.state = 'CA')"""
_Q21 = """
    SELECT auction, bidder, price, channel,
        CASE WHEN LOWER(channel) = 'apple' THEN '0' WHEN LOWER(channel) = 'google' THEN '1'
            WHEN LOWER(channel) = 'facebook' THEN '2' WHEN LOWER(channel) = 'baidu' THEN '3'
            ELSE {0} END AS channel_id
    FROM bid WHERE {0} IS NOT NULL OR LOWER(channel) IN ('apple', 'google', 'facebook', 'baidu')"""

QUERIES = {
    "q0": Query("pass through", "SELECT auction, bidder, price, date_time, extra FROM bid", is_bounded=True),
    "q1": Query(
        "currency conversion",
        "SELECT auction, bidder, 0.908 * price AS price, date_time, extra FROM bid",
        is_bounded=True,
    ),
    "q2": Query("selection", "SELECT auction, price FROM bid WHERE MOD(auction, 123) = 0", is_bounded=True),
    "q3": Query("local item suggestion", _Q3.format("auction", "person")),
    "q3_tables": Query(
        "the same as a foreign-key join of tables",
        _Q3.format("auctions", "people"),
        is_table=True,
        reference=_Q3.format("auction", "person"),
    ),
    "q4": Query(
        "average price by category",
        f"""SELECT won.category, AVG(won.price) AS average
        FROM (SELECT MAX(b.price) AS price, a.category FROM {_VALID_BIDS} GROUP BY a.id, a.category) won
        GROUP BY won.category""",
        is_table=True,
    ),
    "q5": Query(
        "hot items",
        f"""SELECT counts.auction, counts.bids
        FROM (
            SELECT auction, COUNT(*) AS bids, window_start AS start_time, window_end AS end_time
            FROM {_HOP} GROUP BY auction, window_start, window_end
        ) AS counts JOIN (
            SELECT MAX(c.bids) AS bids, c.start_time, c.end_time
            FROM (
                SELECT COUNT(*) AS bids, window_start AS start_time, window_end AS end_time
                FROM {_HOP} GROUP BY auction, window_start, window_end
            ) AS c GROUP BY c.start_time, c.end_time
        ) AS most
        ON counts.start_time = most.start_time AND counts.end_time = most.end_time AND counts.bids >= most.bids""",
        is_bounded=True,
        window_id="auction",
        reference="""SELECT auction, bids FROM (
            SELECT auction, epoch_ms(date_time) // 2000 - back AS hop, COUNT(*) AS bids
            FROM bid, range(5) AS hops(back) GROUP BY ALL
        ) QUALIFY bids = MAX(bids) OVER (PARTITION BY hop)""",
    ),
    # The suite's q6 leaves ties open, which would make the averages impossible to check.
    "q6": Query(
        "average price by seller",
        f"""SELECT seller, AVG(price) OVER (
            PARTITION BY seller ORDER BY date_time, id ROWS BETWEEN 10 PRECEDING AND CURRENT ROW
        ) AS average
        FROM (
            SELECT *, ROW_NUMBER() OVER (PARTITION BY id, seller ORDER BY price DESC, date_time) AS place
            FROM (SELECT a.id, a.seller, b.price, b.date_time FROM {_VALID_BIDS}) AS valid
        ) AS ranked WHERE place <= 1""",
        is_table=True,
    ),
    "q7": Query(
        "highest bid",
        f"""SELECT b.auction, b.price, b.bidder, b.date_time, b.extra
        FROM bid b JOIN (
            SELECT MAX(price) AS price, window_end AS end_time FROM {_tumble("bid")} GROUP BY window_start, window_end
        ) top ON b.price = top.price
        WHERE b.date_time BETWEEN top.end_time - INTERVAL '10' SECOND AND top.end_time""",
        is_bounded=True,
        window_id="auction",
        reference=f"""SELECT auction, price, bidder, date_time, extra FROM bid JOIN (
            SELECT MAX(price) AS price, {_TEN_SECONDS} AS start_time FROM bid GROUP BY ALL
        ) USING (price) WHERE date_time BETWEEN start_time AND start_time + INTERVAL 10 SECOND""",
    ),
    "q8": Query(
        "new users",
        f"""SELECT p.id, p.name, p.start_time
        FROM (
            SELECT id, name, window_start AS start_time, window_end AS end_time
            FROM {_tumble("person")} GROUP BY id, name, window_start, window_end
        ) p JOIN (
            SELECT seller, window_start AS start_time, window_end AS end_time
            FROM {_tumble("auction")} GROUP BY seller, window_start, window_end
        ) a ON p.id = a.seller AND p.start_time = a.start_time AND p.end_time = a.end_time""",
        is_bounded=True,
        window_id="id",
        reference=f"""SELECT DISTINCT id, name, {_TEN_SECONDS} AS start_time FROM person
        WHERE (id, start_time) IN (SELECT seller, {_TEN_SECONDS} FROM auction)""",
    ),
    "q9": Query(
        "winning bids",
        f"""SELECT id, item_name, description, initial_bid, reserve, date_time, expires, seller, category, extra,
            auction, bidder, price, bid_time, bid_extra
        FROM (
            SELECT {_AUCTION_AND_BID},
                ROW_NUMBER() OVER (PARTITION BY a.id ORDER BY b.price DESC, b.date_time ASC) AS place
            FROM {_VALID_BIDS}
        ) WHERE place <= 1""",
        is_table=True,
        checked="SELECT id, price, bid_time FROM result",
        candidates=f"SELECT {_AUCTION_AND_BID} FROM {_VALID_BIDS}",
    ),
    "q10": Query(
        "log with day and minute",
        f"SELECT auction, bidder, price, date_time, extra, {_DAY} AS bid_day, {_MINUTE} AS bid_minute FROM bid",
        is_bounded=True,
    ),
    "q11": Query(
        "user sessions",
        """SELECT b.bidder, COUNT(*) AS bids, SESSION_START(b.date_time, INTERVAL '10' SECOND) AS start_time,
            SESSION_END(b.date_time, INTERVAL '10' SECOND) AS end_time
        FROM bid b GROUP BY b.bidder, SESSION(b.date_time, INTERVAL '10' SECOND)""",
        is_bounded=True,
        window_id="bidder",
        reference="""SELECT bidder, COUNT(*) AS bids, MIN(date_time) AS start_time,
            MAX(date_time) + INTERVAL 10 SECOND AS end_time
        FROM (
            SELECT *, COUNT(*) FILTER (pause > INTERVAL 10 SECOND) OVER (PARTITION BY bidder ORDER BY date_time) AS n
            FROM (
                SELECT bidder, date_time,
                    date_time - LAG(date_time) OVER (PARTITION BY bidder ORDER BY date_time) AS pause
                FROM bid
            )
        ) GROUP BY bidder, n""",
    ),
    "q12": Query(
        "processing-time windows",
        f"""WITH timed AS (SELECT *, PROCTIME() AS arrival FROM bid)
        SELECT bidder, COUNT(*) AS bids, window_start AS start_time, window_end AS end_time
        FROM {_tumble("timed", "arrival")} GROUP BY bidder, window_start, window_end""",
        is_table=True,
        is_bounded=True,
        reference="""SELECT bidder, COUNT(*) AS bids, TIMESTAMP '2026-01-01 00:00:00' AS start_time,
            start_time + INTERVAL 10 SECOND AS end_time FROM bid GROUP BY bidder""",
        checked="""SELECT bidder, SUM(bids), epoch_ms(start_time) % 10000, epoch_ms(end_time) - epoch_ms(start_time)
        FROM result GROUP BY ALL""",
    ),
    "q13": Query(
        "side input join",
        """SELECT b.auction, b.bidder, b.price, b.date_time, s.label
        FROM (SELECT *, PROCTIME() AS arrival FROM bid) b
        JOIN side_input FOR SYSTEM_TIME AS OF b.arrival AS s ON MOD(b.auction, 10000) = s.id""",
        is_bounded=True,
        reference="SELECT auction, bidder, price, date_time, label FROM bid JOIN side_input ON auction % 10000 = id",
    ),
    "q14": Query(
        "calculation",
        """SELECT auction, bidder, 0.908 * price AS price,
            CASE WHEN HOUR(date_time) >= 8 AND HOUR(date_time) <= 18 THEN 'day'
                WHEN HOUR(date_time) <= 6 OR HOUR(date_time) >= 20 THEN 'night'
                ELSE 'other' END AS time_of_day,
            date_time, extra, count_char(extra, 'c') AS letters
        FROM bid WHERE 0.908 * bid.price > 1000000 AND 0.908 * bid.price < 50000000""",
        is_bounded=True,
    ),
    "q15": Query(
        "bidding statistics",
        f"SELECT {_DAY} AS bid_day, {_BIDS}, {_PARTICIPANTS} FROM bid GROUP BY {_DAY}",
        is_table=True,
    ),
    "q16": Query(
        "channel statistics",
        f"""SELECT channel, {_DAY} AS bid_day, MAX({_MINUTE}) AS last_minute, {_BIDS}, {_PARTICIPANTS}
        FROM bid GROUP BY channel, {_DAY}""",
        is_table=True,
    ),
    "q17": Query(
        "auction statistics",
        f"""SELECT auction, {_DAY} AS bid_day, {_BIDS},
            MIN(price) AS lowest, MAX(price) AS highest, AVG(price) AS average, SUM(price) AS total
        FROM bid GROUP BY auction, {_DAY}""",
        is_table=True,
    ),
    "q18": Query(
        "last bid",
        """SELECT auction, bidder, price, channel, url, date_time, extra
        FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY bidder, auction ORDER BY date_time DESC) AS place FROM bid)
        WHERE place <= 1""",
        is_table=True,
        checked="SELECT auction, bidder, date_time FROM result",
        candidates="SELECT * FROM bid",
    ),
    "q19": Query(
        "top ten bids",
        """SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY auction ORDER BY price DESC) AS place FROM bid)
        WHERE place <= 10""",
        is_table=True,
        checked="SELECT auction, price, place FROM result",
        candidates="SELECT * FROM bid",
    ),
    "q20": Query(
        "bids with their auction",
        """SELECT auction, bidder, price, channel, url, b.date_time AS bid_time, b.extra AS bid_extra,
            item_name, description, initial_bid, reserve, a.date_time, expires, seller, category, a.extra
        FROM bid AS b INNER JOIN auction AS a ON b.auction = a.id WHERE a.category = 10""",
    ),
    "q21": Query(
        "channel ID",
        _Q21.format(_CHANNEL_ID),
        is_bounded=True,
        reference=_Q21.format(f"NULLIF({_CHANNEL_ID}, '')"),  # DuckDB returns '' if there is no match.
    ),
    "q22": Query(
        "URL directories",
        """SELECT auction, bidder, price, channel, SPLIT_INDEX(url, '/', 3) AS first_folder,
            SPLIT_INDEX(url, '/', 4) AS second_folder, SPLIT_INDEX(url, '/', 5) AS third_folder
        FROM bid""",
        is_bounded=True,
    ),
}
