"""Removes the posts, files, comments, products and orders that load tests wrote, known by their mark."""

from chaos.record.ledger import delete_leftovers as delete_marked_content
from common.interrupts import raising_discarded_interrupts
from load.workers.visit import COMMENT_MARK
from provisioning.actions.sql_node import quote_sql
from provisioning.session import Session


@raising_discarded_interrupts()
def delete_written_content(session: Session) -> None:
    """Remove everything that this run and earlier ones wrote; raises UNREACHABLE_ERRORS."""
    delete_marked_content(session)
    session.database.query(build_comment_cleanup(f"`{session.database.site.database}`"))


def build_comment_cleanup(schema: str) -> str:
    """SQL that removes marked comments with their metadata, and corrects each post's comment count.

    `schema` is in backticks already.
    """
    marked = (
        f"FROM {schema}.wp_comments WHERE comment_content LIKE {quote_sql(COMMENT_MARK + '%')} "
        "AND comment_content NOT LIKE '% %'"  # a sentence that starts with the mark is a reader's
    )
    approved = f"{marked} AND comment_approved = '1'"
    return (
        f"BEGIN; UPDATE {schema}.wp_posts AS p "
        f"SET comment_count = comment_count - (SELECT COUNT(*) {approved} AND comment_post_ID = p.ID) "
        f"WHERE ID IN (SELECT comment_post_ID {approved}); "
        f"DELETE FROM {schema}.wp_commentmeta WHERE comment_id IN (SELECT comment_ID {marked}); "
        f"DELETE {marked}; COMMIT"
    )
