"""The tables and columns of eHive that are used. eHive owns them; nothing here makes or changes a table."""

from typing import Any, Final

from sqlalchemy import ColumnClause, column, table


def _columns(names: str) -> list[ColumnClause[Any]]:
    return [column(name) for name in names.split()]


analysis_base = table("analysis_base", *_columns("analysis_id logic_name"))
analysis_data = table("analysis_data", *_columns("analysis_data_id md5sum data"))
analysis_stats = table(
    "analysis_stats",
    *_columns(
        "analysis_id status total_job_count semaphored_job_count ready_job_count done_job_count failed_job_count"
    ),
)
hive_meta = table("hive_meta", *_columns("meta_key meta_value"))
job = table(
    "job",
    *_columns("job_id prev_job_id analysis_id input_id status retry_count when_completed controlled_semaphore_id"),
)
log_message = table("log_message", *_columns("log_message_id job_id msg message_class"))
semaphore = table(
    "semaphore",
    *_columns("semaphore_id local_jobs_counter remote_jobs_counter dependent_job_id dependent_semaphore_url"),
)

job_progress = table("job_progress", *_columns("job_progress_id job_id message"))  # this and the next: some have them
result = table("result", *_columns("job_id output"))

NEEDED: Final = frozenset(
    each.name for each in (analysis_base, analysis_data, analysis_stats, hive_meta, job, log_message, semaphore)
)
INPUT_MAX: Final = 254  # characters that eHive keeps in the job itself
EXTENDED: Final = "_extended_data_id "
"""How job.input_id begins where the input itself stands in analysis_data; the row's id follows."""
