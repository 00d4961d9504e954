-- One query per line. DuckDB runs the same text, or the next line if it starts with =>. See the differences in docs/sql-functions.md.

-- weather
SELECT COUNT(*) FROM weather
SELECT * FROM weather LIMIT 5
SELECT MIN(date), MAX(date), COUNT(DISTINCT weather) FROM weather
SELECT weather, COUNT(*) AS days FROM weather GROUP BY weather ORDER BY days DESC
SELECT weather, COUNT(*) AS days, COUNT(*) * 100.0 / 1461 AS percent FROM weather GROUP BY 1 ORDER BY 2 DESC
SELECT date, temp_max FROM weather ORDER BY temp_max DESC, date LIMIT 10
SELECT date, temp_max FROM weather ORDER BY temp_max DESC, date LIMIT 10 OFFSET 10
SELECT date, precipitation FROM weather WHERE precipitation > 40 ORDER BY precipitation DESC
SELECT EXTRACT(YEAR FROM date) AS year, SUM(precipitation) AS total FROM weather GROUP BY year ORDER BY year
SELECT YEAR(date) AS y, MONTH(date) AS m, AVG(temp_max) FROM weather GROUP BY y, m ORDER BY y, m
SELECT DATE_TRUNC('month', date) AS month, ROUND(AVG(temp_max), 1) AS warm FROM weather GROUP BY month ORDER BY month
SELECT MEDIAN(wind), QUANTILE_CONT(wind, 0.9), STDDEV(wind), VARIANCE(wind) FROM weather
SELECT PERCENTILE_CONT(0.95) WITHIN GROUP (ORDER BY temp_max) AS p95 FROM weather
SELECT weather, AVG(temp_max - temp_min) AS span FROM weather GROUP BY weather HAVING COUNT(*) > 50 ORDER BY span
SELECT COUNT(*) FILTER (WHERE precipitation = 0) AS dry, COUNT(*) AS days FROM weather
SELECT SUM(CASE WHEN temp_min < 0 THEN 1 ELSE 0 END) AS frost FROM weather WHERE date >= '2013-01-01' AND date < '2014-01-01'
SELECT date FROM weather WHERE date BETWEEN '2013-06-01' AND '2013-06-30' AND weather = 'rain' ORDER BY date
SELECT DISTINCT weather FROM weather ORDER BY weather
SELECT date, temp_max - temp_min AS span FROM weather ORDER BY temp_max - temp_min DESC, date LIMIT 3
SELECT QUARTER(date) AS q, MAX(wind) FROM weather GROUP BY q ORDER BY q
SELECT DAYNAME(date) AS day, AVG(precipitation) AS rain FROM weather GROUP BY day ORDER BY rain DESC
SELECT w.date, w.temp_max, p.temp_max FROM weather w JOIN weather p ON CAST(w.date AS DATE) = CAST(p.date AS DATE) + INTERVAL 1 DAY WHERE w.temp_max > p.temp_max + 8 ORDER BY w.date
SELECT date, temp_max FROM weather WHERE temp_max > (SELECT AVG(temp_max) + 15 FROM weather) ORDER BY date
SELECT year, MAX(rain) FROM (SELECT YEAR(date) AS year, MONTH(date) AS month, SUM(precipitation) AS rain FROM weather GROUP BY 1, 2) GROUP BY year ORDER BY year
SELECT weather, MIN(temp_min) AS low, MAX(temp_max) AS high FROM weather WHERE weather IN ('snow', 'fog') GROUP BY weather ORDER BY weather
SELECT ARG_MAX(date, temp_max), ARG_MIN(date, temp_min) FROM weather
SELECT CORR(temp_max, temp_min) FROM weather
SELECT CAST(temp_max AS INTEGER) / 10 * 10.0 AS about, COUNT(*) FROM weather WHERE temp_max = FLOOR(temp_max) AND CAST(temp_max AS INTEGER) % 10 = 0 GROUP BY about ORDER BY about
=> SELECT CAST(temp_max AS INTEGER) // 10 * 10.0 AS about, COUNT(*) FROM weather WHERE temp_max = FLOOR(temp_max) AND CAST(temp_max AS INTEGER) % 10 = 0 GROUP BY about ORDER BY about

-- flights
SELECT origin, COUNT(*) AS flights FROM flights GROUP BY origin ORDER BY flights DESC, origin LIMIT 10
SELECT origin, destination, AVG(delay) AS late FROM flights GROUP BY origin, destination HAVING COUNT(*) >= 3 ORDER BY late DESC, origin, destination LIMIT 10
SELECT COUNT(*) FROM flights WHERE delay > 60
SELECT AVG(delay), MEDIAN(delay), MAX(delay) FROM flights WHERE origin = 'ATL'
SELECT EXTRACT(HOUR FROM date) AS hour, AVG(delay) AS late, COUNT(*) AS n FROM flights GROUP BY hour ORDER BY hour
SELECT DATE_TRUNC('day', date) AS day, COUNT(*) FROM flights GROUP BY day ORDER BY day
SELECT CASE WHEN delay <= 0 THEN 'on time' WHEN delay <= 30 THEN 'late' ELSE 'very late' END AS how, COUNT(*) AS n, AVG(distance) FROM flights GROUP BY how ORDER BY n DESC
SELECT origin || '-' || destination AS route, COUNT(*) AS n FROM flights GROUP BY route ORDER BY n DESC, route LIMIT 5
SELECT LEAST(origin, destination) AS a, GREATEST(origin, destination) AS b, COUNT(*) AS n FROM flights GROUP BY a, b ORDER BY n DESC, a, b LIMIT 5
SELECT COUNT(DISTINCT origin), COUNT(DISTINCT destination) FROM flights
SELECT destination FROM flights WHERE origin = 'SFO' AND distance > 2000 GROUP BY destination ORDER BY destination
SELECT destination, SUM(distance) AS miles FROM flights WHERE origin LIKE 'L%' GROUP BY destination ORDER BY miles DESC, destination LIMIT 10
SELECT distance / 100 * 100 AS about, COUNT(*) FROM flights WHERE distance % 100 = 0 GROUP BY about ORDER BY about
=> SELECT distance // 100 * 100 AS about, COUNT(*) FROM flights WHERE distance % 100 = 0 GROUP BY about ORDER BY about
SELECT ROUND(distance, -3) AS about, ROUND(AVG(delay), 2) AS late FROM flights GROUP BY about ORDER BY about
SELECT date, delay FROM flights WHERE delay = (SELECT MAX(delay) FROM flights) ORDER BY date
SELECT o.origin, o.n, d.n FROM (SELECT origin, COUNT(*) AS n FROM flights GROUP BY origin) o JOIN (SELECT destination, COUNT(*) AS n FROM flights GROUP BY destination) d ON o.origin = d.destination ORDER BY o.n DESC, o.origin LIMIT 8
SELECT a.origin, a.destination FROM flights a LEFT JOIN flights b ON a.origin = b.destination AND a.destination = b.origin WHERE b.origin IS NULL GROUP BY a.origin, a.destination ORDER BY 1, 2 LIMIT 20
SELECT ap.city, COUNT(*) AS n FROM flights f JOIN airports ap ON f.origin = ap.iata GROUP BY ap.city ORDER BY n DESC, ap.city
SELECT ap.city, COUNT(f.delay) AS n FROM airports ap LEFT JOIN flights f ON f.origin = ap.iata GROUP BY ap.city ORDER BY n DESC, ap.city
SELECT a.city AS home, b.city AS away, COUNT(*) AS n FROM flights f JOIN airports a ON f.origin = a.iata JOIN airports b ON f.destination = b.iata GROUP BY home, away ORDER BY n DESC, home, away
SELECT COUNT(*) FROM flights f FULL JOIN airports a ON f.origin = a.iata
SELECT COUNT(*), COUNT(f.origin), COUNT(a.iata) FROM flights f RIGHT JOIN airports a ON f.origin = a.iata AND f.delay > 30
SELECT origin FROM flights WHERE origin NOT IN (SELECT iata FROM airports) GROUP BY origin ORDER BY origin LIMIT 5
SELECT origin, SUM(delay > 15) AS late FROM flights GROUP BY origin ORDER BY late DESC, origin LIMIT 5
SELECT COUNT(*) FROM flights WHERE CAST(date AS DATE) = DATE '2001-01-02'
SELECT date FROM flights WHERE CAST(date AS TIMESTAMP) BETWEEN '2001-01-01 06:00:00' AND '2001-01-01 12:00:00' ORDER BY date

-- stocks
SELECT symbol, MIN(price), MAX(price), AVG(price) FROM stocks GROUP BY symbol ORDER BY symbol
SELECT symbol, COUNT(*) FROM stocks WHERE price > 100 GROUP BY symbol ORDER BY symbol
SELECT symbol, MAX(price) / MIN(price) AS times FROM stocks GROUP BY symbol ORDER BY times DESC
SELECT symbol, MEDIAN(price) FROM stocks GROUP BY symbol HAVING MEDIAN(price) > 30 ORDER BY symbol
SELECT symbol, ARG_MAX(date, price) AS best FROM stocks GROUP BY symbol ORDER BY symbol
SELECT RIGHT(date, 4) AS year, AVG(price) FROM stocks WHERE symbol = 'AAPL' GROUP BY year ORDER BY year
SELECT SPLIT_PART(date, ' ', 3) AS year, symbol, AVG(price) AS price FROM stocks GROUP BY 1, 2 ORDER BY 1, 2
SELECT LOWER(symbol) AS s, LENGTH(date) AS n, COUNT(*) FROM stocks GROUP BY s, n ORDER BY s, n
SELECT a.date, a.price, b.price FROM stocks a JOIN stocks b ON a.date = b.date WHERE a.symbol = 'MSFT' AND b.symbol = 'AAPL' AND b.price < a.price ORDER BY b.price DESC LIMIT 10
SELECT symbol, STDDEV(price) / AVG(price) AS wild FROM stocks GROUP BY symbol ORDER BY wild DESC
SELECT COUNT(*) FROM stocks WHERE symbol ILIKE 'a%'
SELECT SUBSTR(date, 1, 3) AS month, MAX(price) AS price FROM stocks WHERE symbol = 'IBM' GROUP BY month ORDER BY price DESC LIMIT 3
SELECT DISTINCT symbol, LEFT(symbol, 1) AS initial FROM stocks ORDER BY symbol DESC

-- sp500
SELECT date, close FROM sp500 ORDER BY close DESC LIMIT 5
SELECT YEAR(date) AS year, MIN(low), MAX(high) FROM sp500 GROUP BY year ORDER BY year
SELECT date, (close - open) / open * 100 AS percent FROM sp500 ORDER BY ABS(close - open) / open DESC LIMIT 5
SELECT COUNT(*) AS up FROM sp500 WHERE close > open
SELECT DATE_TRUNC('quarter', date) AS q, SUM(volume) AS volume FROM sp500 GROUP BY q ORDER BY q
SELECT STRFTIME(date, '%Y-%m') AS month, AVG(close) FROM sp500 GROUP BY month ORDER BY month LIMIT 12
SELECT DATE_TRUNC('week', date) AS week, FIRST(close), LAST(close) FROM sp500 GROUP BY week ORDER BY week LIMIT 10
SELECT EXTRACT(DOW FROM date) AS day, AVG(volume) FROM sp500 GROUP BY day ORDER BY day
SELECT MAX(high) - MIN(low) AS span, AVG(volume) FROM sp500 WHERE date LIKE '2000-03%'
=> SELECT MAX(high) - MIN(low) AS span, AVG(volume) FROM sp500 WHERE CAST(date AS VARCHAR) LIKE '2000-03%'
SELECT a.date, b.close - a.close AS change FROM sp500 a JOIN sp500 b ON b.date = CAST(CAST(a.date AS DATE) + INTERVAL 1 DAY AS VARCHAR) ORDER BY change LIMIT 5
SELECT DATE_DIFF('day', MIN(date), MAX(date)) AS days FROM sp500
SELECT volume / 1000000 AS millions FROM sp500 WHERE volume % 1000000 = 0 ORDER BY volume DESC LIMIT 4
=> SELECT volume // 1000000 AS millions FROM sp500 WHERE volume % 1000000 = 0 ORDER BY volume DESC LIMIT 4
SELECT LOG10(volume), SQRT(close), POW(close, 2), SIGN(open - close) FROM sp500 ORDER BY date LIMIT 3
SELECT COUNT(*) FROM sp500 WHERE close <> adjclose OR volume IS NULL

-- logs
SELECT level, COUNT(*) FROM apache GROUP BY level ORDER BY level
SELECT DATE_TRUNC('hour', time) AS hour, COUNT(*) AS n FROM apache GROUP BY hour ORDER BY hour
SELECT DATE_TRUNC('hour', time) AS hour, COUNT(*) AS n FROM apache WHERE level = 'error' GROUP BY hour ORDER BY n DESC, hour LIMIT 5
SELECT MIN(time), MAX(time) FROM apache
SELECT message FROM apache WHERE level = 'error' AND message LIKE '%state%' ORDER BY time, message LIMIT 5
SELECT COUNT(*) FROM apache WHERE time >= '2005-12-04 07:00:00' AND time < '2005-12-04 08:00:00'
SELECT COUNT(*) FROM apache WHERE time > TIMESTAMP '2005-12-05 00:00:00' - INTERVAL '6 hours'
SELECT component, COUNT(*) AS n FROM spark GROUP BY component ORDER BY n DESC, component LIMIT 5
SELECT DATE_TRUNC('minute', time) AS minute, COUNT(*) AS n FROM spark GROUP BY 1 ORDER BY 1
SELECT level, component, COUNT(*) AS n FROM zookeeper WHERE level <> 'INFO' GROUP BY level, component ORDER BY n DESC, component LIMIT 10
SELECT DATE_PART('hour', time) AS hour, COUNT(*) FILTER (WHERE level = 'WARN') AS warnings, COUNT(*) AS lines FROM zookeeper GROUP BY hour ORDER BY hour
SELECT CAST(time AS DATE) AS day, COUNT(*) FROM zookeeper GROUP BY day ORDER BY day
SELECT program, COUNT(*) FROM ssh GROUP BY program ORDER BY program
SELECT REGEXP_EXTRACT(message, 'from ([0-9.]+)', 1) AS ip, COUNT(*) AS n FROM ssh WHERE message LIKE 'Failed password%' GROUP BY ip ORDER BY n DESC, ip LIMIT 10
SELECT COUNT(DISTINCT REGEXP_EXTRACT(message, '([0-9]+[.][0-9]+[.][0-9]+[.][0-9]+)', 1)) AS ips FROM ssh WHERE CONTAINS(message, 'BREAK-IN')
SELECT pid, COUNT(*) AS n FROM ssh GROUP BY pid ORDER BY n DESC, pid LIMIT 5
SELECT SPLIT_PART(component, '.', 2) AS part, COUNT(*) AS n FROM hdfs GROUP BY part ORDER BY n DESC, part
SELECT level, AVG(LENGTH(message)) AS length FROM hdfs GROUP BY level ORDER BY level
SELECT COUNT(*) FROM hdfs WHERE STARTS_WITH(message, 'PacketResponder') AND message NOT LIKE '%terminating'
SELECT a.minute, a.n, s.n FROM (SELECT MINUTE(time) AS minute, COUNT(*) AS n FROM apache GROUP BY 1) a JOIN (SELECT MINUTE(time) AS minute, COUNT(*) AS n FROM zookeeper GROUP BY 1) s ON a.minute = s.minute ORDER BY a.n + s.n DESC, a.minute LIMIT 5
SELECT EPOCH(MAX(time) - MIN(time)) AS seconds FROM spark
SELECT REPLACE(component, 'dfs.', '') AS part, MIN(pid), MAX(pid) FROM hdfs GROUP BY 1 ORDER BY 1

-- across them
SELECT date, temp_max * 9 / 5 + 32 AS fahrenheit FROM weather WHERE temp_max * 9 / 5 + 32 > 95 ORDER BY fahrenheit DESC, date
SELECT YEAR(date) AS y, COUNT(*) AS hot FROM weather WHERE temp_max >= 30 GROUP BY y HAVING hot > 5 ORDER BY y
SELECT month, avg_wind FROM (SELECT MONTH(date) AS month, AVG(wind) AS avg_wind FROM weather GROUP BY month) WHERE avg_wind > 3.3 ORDER BY month
SELECT weather, ROUND(100.0 * COUNT(*) / (SELECT COUNT(*) FROM weather), 1) AS share FROM weather GROUP BY weather ORDER BY share DESC
SELECT COALESCE(NULLIF(weather, 'drizzle'), 'rain') AS w, COUNT(*) FROM weather GROUP BY w ORDER BY w
SELECT date, precipitation, SUM(precipitation) OVER (ORDER BY date) AS total FROM weather ORDER BY date LIMIT 10
SELECT date, temp_max - LAG(temp_max) OVER (ORDER BY date) AS change FROM weather ORDER BY change DESC NULLS LAST, date LIMIT 5
SELECT date, AVG(temp_max) OVER (ORDER BY date ROWS BETWEEN 6 PRECEDING AND CURRENT ROW) AS week FROM weather ORDER BY date LIMIT 20
SELECT * FROM (SELECT weather, date, temp_max, ROW_NUMBER() OVER (PARTITION BY weather ORDER BY temp_max DESC, date) AS place FROM weather) WHERE place <= 2 ORDER BY weather, place
SELECT symbol, date, RANK() OVER (PARTITION BY symbol ORDER BY price DESC) AS r FROM stocks WHERE symbol = 'IBM' ORDER BY r, date LIMIT 5
SELECT origin, COUNT(*) AS n, RANK() OVER (ORDER BY COUNT(*) DESC) AS place FROM flights GROUP BY origin ORDER BY place, origin LIMIT 5
SELECT origin AS airport FROM flights WHERE distance > 2500 UNION SELECT destination FROM flights WHERE distance > 2500 ORDER BY airport
SELECT 'late' AS what, COUNT(*) AS n FROM flights WHERE delay > 0 UNION ALL SELECT 'early', COUNT(*) FROM flights WHERE delay < 0 ORDER BY what
SELECT CASE WHEN HOUR(date) < 12 THEN 'am' ELSE 'pm' END AS half, AVG(delay) FROM flights GROUP BY half ORDER BY half
SELECT STRING_AGG(symbol, ',') FROM (SELECT DISTINCT symbol FROM stocks ORDER BY symbol)
SELECT s.symbol, s.date, s.price FROM stocks s JOIN (SELECT symbol, MAX(price) AS top FROM stocks GROUP BY symbol) m ON s.symbol = m.symbol AND s.price = m.top ORDER BY s.symbol, s.date
SELECT YEAR(STRPTIME(date, '%b %d %Y')) AS y, AVG(price) FROM stocks WHERE symbol = 'MSFT' GROUP BY y ORDER BY y
SELECT MONTHNAME(date) AS m, AVG(close - open) AS gain FROM sp500 GROUP BY m, MONTH(date) ORDER BY MONTH(date)
SELECT COUNT(*) FROM sp500 WHERE date >= '2000-06-01'::DATE AND date < '2000-06-01'::DATE + INTERVAL '1 month'
=> SELECT COUNT(*) FROM sp500 WHERE date >= '2000-06-01'::DATE AND date < '2000-06-01'::DATE + INTERVAL '1 month'
SELECT level, COUNT(*) * 100 / SUM(COUNT(*)) OVER () AS percent FROM apache GROUP BY level ORDER BY level
=> SELECT level, COUNT(*) * 100 // SUM(COUNT(*)) OVER () AS percent FROM apache GROUP BY level ORDER BY level
SELECT UPPER(level) AS l, COUNT(*) FROM apache GROUP BY UPPER(level) ORDER BY 1
SELECT REGEXP_REPLACE(message, '[0-9]+', 'N', 'g') AS kind, COUNT(*) AS n FROM apache GROUP BY kind ORDER BY n DESC, kind LIMIT 5
SELECT time, message FROM apache WHERE message ILIKE '%ERROR%' ORDER BY time DESC, message LIMIT 3
SELECT SUBSTRING(message, 1, POSITION(' ' IN message) - 1) AS word, COUNT(*) AS n FROM ssh GROUP BY word ORDER BY n DESC, word LIMIT 5
SELECT TIME_BUCKET(INTERVAL '10 minutes', time) AS t, COUNT(*) FROM apache GROUP BY t ORDER BY t LIMIT 10
SELECT TRIM(SPLIT_PART(message, ':', 1)) AS what, COUNT(*) AS n FROM zookeeper GROUP BY what ORDER BY n DESC, what LIMIT 5
SELECT a.level, COUNT(*) FROM apache a, spark s WHERE HOUR(a.time) = HOUR(s.time) GROUP BY a.level ORDER BY a.level
=> SELECT a.level, COUNT(*) FROM apache a, spark s WHERE HOUR(a.time) = HOUR(s.time) GROUP BY a.level ORDER BY a.level
SELECT level, COUNT(*) FROM (SELECT level FROM spark UNION ALL SELECT level FROM zookeeper) GROUP BY level ORDER BY level
SELECT MODE(weather), ANY_VALUE(1) FROM weather
SELECT AVG(DISTINCT price) FROM stocks WHERE symbol = 'IBM'
SELECT SUM(DISTINCT distance) FROM flights WHERE origin = 'SFO'
SELECT origin FROM flights EXCEPT SELECT iata FROM airports ORDER BY origin LIMIT 3
