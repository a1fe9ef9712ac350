from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.core.management import call_command
from django.test import TransactionTestCase
from wagtail.documents.models import Document
from wagtail.models import ReferenceIndex


class WagtailTasks(TransactionTestCase):
    def test_search_index_reference_index_and_file_deletion(self):
        document = Document.objects.create(title="Darjeeling prices", file=ContentFile(b"7", "prices.txt"))
        references = ReferenceIndex.get_references_for_object(document)
        assert list(Document.objects.search("darjeeling")) == []
        assert not references.exists()
        call_command("jobrunner", "--drain", "--fail-on-dead")
        assert list(Document.objects.search("darjeeling")) == [document]
        assert references.exists()

        document.delete()
        assert default_storage.exists(document.file.name)
        call_command("jobrunner", "--drain", "--fail-on-dead")
        assert not default_storage.exists(document.file.name)
