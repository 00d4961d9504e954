"""The calls that error messages suggest for the function names of other SQL dialects."""

from __future__ import annotations

from typing import Final

_NAMES: Final = {
    "FORMAT_TIMESTAMP(time, 'yyyy-MM-dd HH:mm') or STRFTIME(time, '%Y-%m-%d')": "TO_CHAR FORMAT_DATETIME",
    "PARSE_DATE(text, 'yyyy-MM-dd')": "TO_DATE STR_TO_DATE",
    "PARSE_TIMESTAMP(text, 'yyyy-MM-dd HH:mm') or FROM_UNIXTIME(ms)": "TO_TIMESTAMP DATE_PARSE TIMESTAMP_MILLIS",
    "NOW()": "GETDATE SYSDATE UTC_TIMESTAMP",
    "CURRENT_DATE": "TODAY CURDATE",
    "time + INTERVAL 1 DAY or DATEADD(DAYS, 1, day)": "DATE_ADD ADDDATE ADD_MONTHS",
    "time - INTERVAL 1 DAY or DATESUB(DAYS, 1, day)": "DATE_SUB SUBDATE",
    "DATE_DIFF('day', day, time)": "AGE JULIANDAY MONTHS_BETWEEN",
    "DATE_TRUNC('hour', time)": "TIMESTAMP_TRUNC",
    "TIME_BUCKET(INTERVAL 5 MINUTES, time)": "DATE_BIN",
    "DAYOFWEEK(time) or EXTRACT(ISODOW FROM time)": "WEEKDAY ISODOW",
    "EPOCH(time)": "UNIXEPOCH TO_UNIXTIME UNIX_SECONDS",
    "CONVERT_TZ(time, 'UTC', 'Europe/Paris')": "TIMEZONE CONVERT_TIMEZONE FROM_UTC_TIMESTAMP",
    "CAST(text AS DOUBLE)": "TO_NUMBER",
    "CAST(text AS TIMESTAMP)": "DATETIME",
    "CAST(x AS STRING)": "TO_VARCHAR TO_STRING",
    "COALESCE(x, 0) or x IS NULL": "ISNULL",
    "IF(x > 0, 'yes', 'no')": "IFF NVL2",
    "RANDOM()": "RAND",
    "UUID()": "GEN_RANDOM_UUID NEWID",
    "INSTR(text, 'part')": "CHARINDEX LOCATE",
    "TRIM(text)": "BTRIM",
    "REGEXP_EXTRACT(text, 'pattern')": "REGEXP_SUBSTR",
    "REGEXP_MATCHES(text, 'pattern')": "REGEXP_CONTAINS RLIKE",
    "SPLIT(text, ',')": "STRING_TO_ARRAY STR_SPLIT",
    "SPLIT_PART(text, ',', 1)": "SUBSTRING_INDEX",
    "ARRAY_JOIN(items, ',')": "ARRAY_TO_STRING",
    "ARRAY_LENGTH(items)": "CARDINALITY SIZE ARRAY_SIZE",
    "ARRAY_CONTAINS(items, x)": "LIST_CONTAINS",
    "ARRAY_SORT(items)": "LIST_SORT SORT_ARRAY",
    "EXTRACTJSONFIELD(text, '$.field')": "JSON_VALUE GET_JSON_OBJECT JSON_EXTRACT_SCALAR JSON_EXTRACT_PATH_TEXT",
    "TO_JSON_STRING(x)": "TO_JSON",
    "COLLECT_LIST(x)": "LIST JSON_AGG",
    "COUNT(DISTINCT x)": "APPROX_DISTINCT UNIQ",
    "PERCENTILE(x, 0.95)": "APPROX_PERCENTILE PERCENTILE_APPROX APPROX_QUANTILE",
    "BOOL_AND(x > 0)": "EVERY LOGICAL_AND",
    "BOOL_OR(x > 0)": "LOGICAL_OR",
    "STDDEV_POP(x)": "STD STDEVP",
    "VAR_POP(x)": "VARP VARIANCE_POP",
}
EQUIVALENTS: Final = {name: call for call, names in _NAMES.items() for name in names.split()}
