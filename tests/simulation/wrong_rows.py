"""Ways in which the rows that a leader sends can be wrong."""

import zlib

from holdfast_proto.members_pb2 import RowChanges, RowMessage


def flipped(data, random):
    at = random.randrange(len(data))
    return data[:at] + bytes([data[at] ^ 1 << random.randrange(8)]) + data[at + 1 :]


def damaged(data, random):
    """Flips any one bit of a message, or cuts it short."""
    return flipped(data, random) if random.random() < 0.8 else data[: random.randrange(len(data))]


def falsified(data, random):
    """Makes a message wrong before it gets its checksum."""
    message = RowMessage.FromString(data)
    if not message.changes:
        message.applied += random.randrange(100)
        return message.SerializeToString()
    at = random.randrange(len(message.changes))
    changes = RowChanges.FromString(message.changes[at])
    counted = [n for n, key in enumerate(changes.keys) if changes.values[n] and key[:1] != b"C"]
    row = random.choice([n for n in counted if changes.keys[n] != b"mapplied"] or counted)
    match random.randrange(6) if changes.keys[row] != b"mapplied" else random.randrange(3, 6):
        case 0:
            changes.values[row] = flipped(changes.values[row], random)
        case 1:
            changes.keys[row] += b"x"
        case 2:
            changes.removed.append(changes.keys[row])
        case 3:
            changes.first_index += random.choice((-1, 1))
        case 4:
            changes.last_term += random.choice((-1, 1))
        case 5:
            changes.fingerprints[random.choice((0, -1))] ^= 1
    message.changes[at] = changes.SerializeToString()
    message.crc32 = zlib.crc32(b"".join(message.changes))
    return message.SerializeToString()
