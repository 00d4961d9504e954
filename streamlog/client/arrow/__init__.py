"""Topics and SQL results as Apache Arrow tables. `files.arrow_types` has the types of all outputs.

export                           `Topic.to_arrow` and `Topic.arrow_batches`
csv_columns, declared_columns    the columns of imported rows and of declared classes
shapes                           conversions that those share with registered schemas
sql_results                      `Rows.to_arrow`
"""
