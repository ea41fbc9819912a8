import pytest

from tests.support.streams.tables import TopicTable


@pytest.fixture
def pair(library, new_name):
    """A topic with a table, whose passes the test runs itself."""
    made = TopicTable(library, new_name(), partitions=3)
    yield made
    library.delete_topic(made.topic.name)
