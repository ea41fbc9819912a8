"""A restore leaves gaps in a volume's change positions, which count as no changes."""

from hypothesis import given
from hypothesis import strategies as st

from holdfast_metanode.state.namespace import change_log
from holdfast_proto import namespace_pb2 as ns


@given(st.lists(st.booleans(), max_size=20))
def test_positions_are_counted_as_in_a_list_of_the_changes(is_restore):
    volume, positions = ns.VolumeRecord(), [0]
    for restores in is_restore:
        if restores:
            change_log.skip_positions(volume, 1000, 0)
        else:
            volume.position += 1
            positions.append(volume.position)
    for index, position in enumerate(positions):
        later = len(positions) - 1 - index
        assert change_log.count_changes(volume, position, volume.position) == later
        assert change_log.position_before(volume, later) == position
        assert not change_log.is_lost_position(volume, position)
        if later:
            assert change_log.next_position(volume, position) == positions[index + 1]
    for gap in volume.gaps:
        assert change_log.is_lost_position(volume, gap.after + 1)
        assert not change_log.is_lost_position(volume, gap.until)
